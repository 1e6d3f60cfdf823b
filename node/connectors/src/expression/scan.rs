//! Checks the text of an expression against our limits before a parser sees it.

use std::collections::HashMap;
use std::sync::LazyLock;

use regex::Regex;

use super::Fault;
use super::number::Number;

const BYTES_MAX: usize = 8192;

/// Of brackets of any kind.
const NESTING_MAX: usize = 16;

/// Characters of operators, dots and opening brackets. Each may be a level of the tree.
const OPERATORS_MAX: usize = 512;

/// Comments, texts, words and numbers; any other character is a token of its own. An unclosed quote is
/// one too, so that what follows it counts.
const TOKEN: &str = r#"(?xs)
    //[^\n]* | `[^`]*`
  | [bB]?[rR](?: """.*?""" | '''.*?''' | "[^"\n]*" | '[^'\n]*' )
  | [bB]?(?: """(?:\\.|[^\\])*?""" | '''(?:\\.|[^\\])*?''' | "(?:\\.|[^"\\\n])*" | '(?:\\.|[^'\\\n])*' )
  | [A-Za-z_][A-Za-z0-9_]* | 0[xX][0-9A-Fa-f]+
  | (?<number> [0-9]*\.[0-9]+(?:[eE][+-]?[0-9]+)? | [0-9]+(?:[eE][+-]?[0-9]+)? )
  | ."#;

/// The numbers of a text as they are written, by the bits of the doubles that the parser makes of them.
pub(super) type Decimals = HashMap<u64, Number>;

pub(super) fn scan(text: &str) -> Result<Decimals, Fault> {
    static TOKENS: LazyLock<Regex> = LazyLock::new(|| Regex::new(TOKEN).expect("it is a pattern"));
    if text.len() > BYTES_MAX {
        return Err(format!("it is longer than {BYTES_MAX} bytes"));
    }
    let (mut nesting, mut operators, mut decimals) = (0_usize, 0, Decimals::new());
    for token in TOKENS.captures_iter(text) {
        match &token[0] {
            "(" | "[" | "{" => (nesting, operators) = (nesting + 1, operators + 1),
            ")" | "]" | "}" => nesting = nesting.saturating_sub(1),
            "in" | "+" | "-" | "*" | "/" | "%" | "!" | "?" | "." | "<" | ">" | "=" | "&" | "|" => {
                operators += 1;
            }
            number if token.name("number").is_some() && number.contains(['.', 'e', 'E']) => {
                note(number, &mut decimals)?;
            }
            _ => {}
        }
        if nesting > NESTING_MAX {
            return Err(format!("its brackets are nested deeper than {NESTING_MAX}"));
        }
        if operators > OPERATORS_MAX {
            return Err(format!(
                "it has more than {OPERATORS_MAX} operators; use `in` with a list"
            ));
        }
    }
    Ok(decimals)
}

fn note(text: &str, decimals: &mut Decimals) -> Result<(), Fault> {
    let (exact, double) = (Number::parse(text)?, text.parse::<f64>().unwrap_or_default());
    match decimals.insert(double.to_bits(), exact) {
        Some(other) if other.compare(exact).is_some_and(std::cmp::Ordering::is_ne) => {
            Err(format!("{text} is too close to another number; write decimal(\"{text}\")"))
        }
        Some(_) | None => Ok(()),
    }
}
