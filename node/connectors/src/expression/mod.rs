//! Conditions and computed values, in CEL.
//!
//! ```text
//!   text ── scan ── the crate `cel` ── compile ── evaluate, on a document in place
//! ```
//!
//! The crate parses. Evaluation is ours, for exact `number`s and a limit of steps.
//! `deploy/transforms.md` lists the functions, and where this differs from the specification.
#![allow(clippy::wildcard_enum_match_arm, reason = "most operators take few of the ten types")]

mod compile;
mod evaluate;
mod functions;
mod number;
mod operators;
mod scan;
mod value;

use tidegate_proto::Value;
use tidegate_proto::document::Part;

use self::compile::{Compiler, Term};
use self::evaluate::Evaluator;
use self::value::{Steps, Val};
use crate::error::{Error, ErrorKind, Result};

/// The parser recurses, and needs this much for the deepest text that [`scan`] lets pass.
const PARSER_STACK_BYTES: usize = 256 << 20;

/// In [`Expression::reads`], and in the settings of transforms: the key of a row.
pub(crate) const KEY: &str = "$key";

/// Why an expression has no value for a row. Names fields and types, never a value.
pub type Fault = String;

/// An expression that is ready to be evaluated. The same row always gives the same result.
#[derive(Debug)]
pub struct Expression {
    term: Term,
    reads: Vec<String>,
}

/// What an expression is evaluated on.
#[derive(Clone, Copy, Debug)]
pub struct Row<'a> {
    /// As encoded.
    pub key: &'a [u8],
    /// In canonical form. Its fields are the variables.
    pub document: Part<'a>,
}

impl Expression {
    /// `Config` if `text` is not CEL, is beyond a limit, or calls an unknown function. `setting` names
    /// it in errors.
    pub fn parse(setting: &str, text: &str) -> Result<Self> {
        let refuse = |why: String| Error::new(ErrorKind::Config, format!("{setting}: {why}"));
        let decimals = scan::scan(text).map_err(refuse)?;
        let parse = || {
            let tree = cel::parser::Parser::new().enable_ident_escape_syntax(true).parse(text);
            let tree = tree.map_err(|errors| explain(&errors))?;
            let mut compiler = Compiler::new(decimals);
            let term = compiler.term(&tree)?;
            Ok(Self { term, reads: compiler.reads })
        };
        // On its own thread, a panic of the parser is an error too.
        let parsed = std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().stack_size(PARSER_STACK_BYTES);
            thread.spawn_scoped(scope, parse).map(|thread| thread.join().ok())
        });
        let busy =
            |error| Error::new(ErrorKind::Unavailable, "start the parser of CEL").because(error);
        parsed.map_err(busy)?.unwrap_or_else(|| Err("it is not CEL".to_owned())).map_err(refuse)
    }

    /// Whether it is true of `row`. Fails if its value is not a boolean.
    pub fn holds(&self, row: Row<'_>) -> Result<bool, Fault> {
        match Evaluator::new(row).value(&self.term)? {
            Val::Bool(truth) => Ok(truth),
            other => Err(format!("its value is {}, not true or false", other.kind())),
        }
    }

    /// Its value for `row`.
    pub fn value(&self, row: Row<'_>) -> Result<Value, Fault> {
        Evaluator::new(row).value(&self.term)?.to_value(&mut Steps::default())
    }

    /// The paths that it reads, with dots; an empty one for the whole row.
    pub(crate) fn reads(&self) -> &[String] {
        &self.reads
    }
}

fn explain(errors: &cel::ParseErrors) -> String {
    let Some(first) = errors.errors.first() else { return "it is not CEL".to_owned() };
    if first.msg.starts_with("Recursion limit") {
        return compile::too_deep();
    }
    let (what, (line, column)) =
        (first.msg.split(" expecting ").next().unwrap_or_default(), first.pos);
    let hint =
        if what.contains("has()") { "; for a field at the top, write has(_row.NAME)" } else { "" };
    format!("it is not CEL, at line {line}, column {column}: {what}{hint}")
}

#[cfg(test)]
mod tests;
