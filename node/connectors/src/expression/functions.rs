//! The functions of expressions. A method's receiver is its first argument. None has a clock or chance.

use std::ops::{Range, RangeInclusive};

use cel::common::ast::operators::{LOGICAL_NOT, NEGATE};
use tidegate_proto::document::write_time;

use super::Fault;
use super::number::{Arithmetic, Number};
use super::operators::time;
use super::value::{Steps, Val};
use crate::schema::time::parse_instant;

/// `None` if it does not take arguments of these types.
type Outcome<'a> = Result<Option<Val<'a>>, Fault>;
type Body = for<'a> fn(&str, &[Val<'a>], &mut Steps) -> Outcome<'a>;

#[derive(Debug)]
pub(super) struct Function(&'static str, RangeInclusive<usize>, Body);

static FUNCTIONS: [Function; 28] = [
    Function(LOGICAL_NOT, 1..=1, convert),
    Function(NEGATE, 1..=1, convert),
    Function("dyn", 1..=1, convert),
    Function("type", 1..=1, convert),
    Function("int", 1..=1, convert),
    Function("double", 1..=1, convert),
    Function("decimal", 1..=1, convert),
    Function("string", 1..=1, convert),
    Function("bytes", 1..=1, convert),
    Function("timestamp", 1..=1, convert),
    Function("duration", 1..=1, convert),
    Function("size", 1..=1, size),
    Function("contains", 2..=2, of_text),
    Function("startsWith", 2..=2, of_text),
    Function("endsWith", 2..=2, of_text),
    Function("lowerAscii", 1..=1, of_text),
    Function("upperAscii", 1..=1, of_text),
    Function("trim", 1..=1, of_text),
    Function("split", 2..=2, of_text),
    Function("replace", 3..=3, of_text),
    Function("substring", 2..=3, of_text),
    Function("join", 2..=2, join),
    Function("getFullYear", 1..=1, of_time),
    Function("getMonth", 1..=1, of_time),
    Function("getDate", 1..=1, of_time),
    Function("getHours", 1..=1, of_time),
    Function("getMinutes", 1..=1, of_time),
    Function("getSeconds", 1..=1, of_time),
];

pub(super) fn find(name: &str, arguments: usize) -> Result<&'static Function, Fault> {
    match FUNCTIONS.iter().find(|function| function.0 == name) {
        Some(function) if function.1.contains(&arguments) => Ok(function),
        Some(_) => Err(format!("{name}() takes another number of arguments")),
        None => {
            let names: Vec<_> =
                FUNCTIONS.iter().map(|it| it.0).filter(|it| !it.contains('_')).collect();
            Err(format!("there is no function {name}(); there are matches, {}", names.join(", ")))
        }
    }
}

impl Function {
    pub(super) fn call<'a>(
        &self,
        arguments: &[Val<'a>],
        steps: &mut Steps,
    ) -> Result<Val<'a>, Fault> {
        self.2(self.0, arguments, steps)?.ok_or_else(|| {
            let kinds: Vec<_> = arguments.iter().map(Val::kind).collect();
            format!("{} does not take {}", self.0.trim_end_matches('_'), kinds.join(" and "))
        })
    }
}

fn whole<'a>(number: impl Into<i128>) -> Val<'a> {
    Val::Number(Number::whole(number))
}

fn convert<'a>(name: &str, arguments: &[Val<'a>], _: &mut Steps) -> Outcome<'a> {
    Ok(Some(match (name, &arguments[0]) {
        (LOGICAL_NOT, Val::Bool(truth)) => Val::Bool(!truth),
        (NEGATE, Val::Number(number)) => Val::Number(number.negated()),
        ("type", value) => Val::Text(value.kind().into()),
        ("dyn", same)
        | ("string", same @ Val::Text(_))
        | ("bytes", same @ Val::Bytes(_))
        | ("timestamp", same @ Val::Time(_))
        | ("duration", same @ Val::Duration(_)) => same.clone(),
        ("int", Val::Number(number)) => whole(number.truncated()?),
        ("int", Val::Text(text)) => {
            whole(text.parse::<i64>().map_err(|_| "a text is not an integer")?)
        }
        ("int", Val::Time(micros)) => whole(micros.div_euclid(1_000_000)),
        ("double", Val::Number(number)) => Val::Number(Number::Double(number.double())),
        ("double", Val::Text(text)) => {
            Val::Number(Number::Double(text.parse().map_err(|_| "a text is not a number")?))
        }
        ("decimal", Val::Number(number)) => {
            Val::Number(number.parts().map(|(unscaled, scale)| Number::Exact { unscaled, scale })?)
        }
        ("decimal", Val::Text(text)) => Val::Number(Number::parse(text)?),
        ("string", Val::Number(number)) => Val::Text(number.text().into()),
        ("string", Val::Bool(truth)) => Val::Text(truth.to_string().into()),
        ("string", Val::Bytes(bytes)) => {
            Val::Text(str::from_utf8(bytes).map_err(|_| "bytes are not UTF-8")?.to_owned().into())
        }
        ("string", Val::Time(micros)) => {
            let text = time_text(*micros)?;
            Val::Text(
                format!(
                    "{}Z",
                    text.trim_end_matches('Z').trim_end_matches('0').trim_end_matches('.')
                )
                .into(),
            )
        }
        ("bytes", Val::Text(text)) => Val::Bytes(text.as_bytes().to_vec().into()),
        ("timestamp", Val::Text(text)) => {
            time(Some(parse_instant(text).ok_or("a text is not a time")?))?
        }
        ("timestamp", Val::Number(seconds)) => time(scaled(*seconds, 1_000_000).ok())?,
        ("duration", Val::Text(text)) => {
            Val::Duration(duration(text).ok_or("a text is not a duration, such as 1h30m")?)
        }
        _ => return Ok(None),
    }))
}

fn scaled(number: Number, unit: i64) -> Result<i64, Fault> {
    let (unscaled, scale) = number.parts()?;
    Number::Exact { unscaled, scale }
        .compute(Arithmetic::Multiply, Number::whole(unit))?
        .truncated()
}

/// In microseconds.
fn duration(text: &str) -> Option<i64> {
    const UNITS: [(&str, i64); 5] =
        [("ms", 1000), ("us", 1), ("s", 1_000_000), ("m", 60_000_000), ("h", 3_600_000_000)];
    let (sign, mut rest) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let mut micros = 0_i64;
    loop {
        let (number, tail) =
            rest.split_at(rest.find(|it: char| !it.is_ascii_digit() && it != '.')?);
        let (name, unit) = UNITS.iter().find(|(name, _)| tail.starts_with(name))?;
        micros = micros.checked_add(scaled(Number::parse(number).ok()?, *unit).ok()?)?;
        rest = &tail[name.len()..];
        if rest.is_empty() {
            return Some(sign * micros);
        }
    }
}

fn size<'a>(_: &str, arguments: &[Val<'a>], steps: &mut Steps) -> Outcome<'a> {
    let count = match &arguments[0] {
        Val::Text(text) => Some(text.chars().count()),
        Val::Bytes(bytes) => Some(bytes.len()),
        Val::List(members) => Some(members.len()),
        other => other.fields(steps)?.map(|fields| fields.len()),
    };
    Ok(count.map(|count| whole(count as u64)))
}

fn of_text<'a>(name: &str, arguments: &[Val<'a>], steps: &mut Steps) -> Outcome<'a> {
    let Some((Val::Text(text), rest)) = arguments.split_first() else { return Ok(None) };
    let made = |text: String| Val::Text(text.into());
    Ok(Some(match (name, rest) {
        ("contains", [Val::Text(part)]) => Val::Bool(text.contains(&**part)),
        ("startsWith", [Val::Text(part)]) => Val::Bool(text.starts_with(&**part)),
        ("endsWith", [Val::Text(part)]) => Val::Bool(text.ends_with(&**part)),
        ("lowerAscii", []) => made(text.to_ascii_lowercase()),
        ("upperAscii", []) => made(text.to_ascii_uppercase()),
        ("trim", []) => made(text.trim().to_owned()),
        ("split", [Val::Text(mark)]) => {
            let pieces = || text.split(&**mark).filter(|it| !mark.is_empty() || !it.is_empty());
            steps.take(pieces().count())?;
            Val::List(pieces().map(|it| made(it.to_owned())).collect::<Vec<_>>().into())
        }
        ("replace", [Val::Text(old), Val::Text(new)]) => {
            let count = text.matches(&**old).count();
            steps.take(count)?;
            steps.take_bytes(count.saturating_mul(new.len()))?;
            made(text.replace(&**old, new))
        }
        ("substring", [Val::Number(from), upto @ ..]) => {
            let length = text.chars().count();
            let index = |it: Number| usize::try_from(it.integer()?).ok().filter(|it| *it <= length);
            let upto = match upto {
                [] => Some(length),
                [Val::Number(upto)] => index(*upto),
                _ => return Ok(None),
            };
            let (from, upto) = index(*from)
                .zip(upto)
                .filter(|(from, upto)| from <= upto)
                .ok_or("a substring is out of range")?;
            made(text.chars().take(upto).skip(from).collect())
        }
        _ => return Ok(None),
    }))
}

fn join<'a>(_: &str, arguments: &[Val<'a>], steps: &mut Steps) -> Outcome<'a> {
    let [Val::List(members), Val::Text(mark)] = arguments else { return Ok(None) };
    let mut texts = Vec::new();
    for member in members.iter() {
        let Val::Text(text) = member else {
            return Err(format!("join does not take a list with {}", member.kind()));
        };
        steps.take(1)?;
        steps.take_bytes(text.len() + mark.len())?;
        texts.push(&**text);
    }
    Ok(Some(Val::Text(texts.join(mark).into())))
}

/// In UTC. Months count from 0, as CEL has it.
fn of_time<'a>(name: &str, arguments: &[Val<'a>], _: &mut Steps) -> Outcome<'a> {
    let Val::Time(micros) = &arguments[0] else { return Ok(None) };
    let (digits, first): (Range<usize>, i64) = match name {
        "getFullYear" => (0..4, 0),
        "getMonth" => (5..7, 1),
        "getDate" => (8..10, 0),
        "getHours" => (11..13, 0),
        "getMinutes" => (14..16, 0),
        _ => (17..19, 0),
    };
    Ok(time_text(*micros)?
        .get(digits)
        .and_then(|it| it.parse::<i64>().ok())
        .map(|it| whole(it - first)))
}

/// RFC 3339, with six places.
fn time_text(micros: i64) -> Result<String, Fault> {
    let mut text = Vec::new();
    if !write_time(micros, &mut text) {
        return Err("a time is outside of the years 0 to 9999".to_owned());
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}
