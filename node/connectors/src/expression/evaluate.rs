//! Evaluates terms on one row.

use std::sync::Arc;

use regex::Regex;
use tidegate_proto::document::Part;

use super::compile::{Loop, Term};
use super::operators::Operator;
use super::value::{Steps, Val, damaged};
use super::{Fault, Row};

type Outcome<'a> = Result<Val<'a>, Fault>;

pub(super) struct Evaluator<'a> {
    row: Row<'a>,
    /// The result of a loop may be a fault that a later member makes up for.
    locals: Vec<Outcome<'a>>,
    steps: Steps,
}

impl<'a> Evaluator<'a> {
    pub(super) fn new(row: Row<'a>) -> Self {
        Self { row, locals: Vec::new(), steps: Steps::default() }
    }

    /// The terms of most conditions come first, and their values are not moved again.
    pub(super) fn value(&mut self, term: &'a Term) -> Outcome<'a> {
        self.steps.take(1)?;
        match term {
            Term::Field(path) => self.field(path),
            Term::Either(decides, sides) => self.either(*decides, sides).map(Val::Bool),
            Term::Operator(operator, sides) => self.operate(*operator, sides),
            other => self.other(other),
        }
    }

    fn operate(&mut self, operator: Operator, [one, two]: &'a [Term; 2]) -> Outcome<'a> {
        let one = self.value(one)?;
        if let Term::Constant(two) = two {
            self.steps.take(1)?;
            return operator.apply(&one, two, &mut self.steps);
        }
        let two = self.value(two)?;
        operator.apply(&one, &two, &mut self.steps)
    }

    #[inline(never)]
    fn other(&mut self, term: &'a Term) -> Outcome<'a> {
        let value = match term {
            Term::Field(_) | Term::Either(..) | Term::Operator(..) => self.value(term)?,
            Term::Constant(Val::Text(text)) => Val::Text((**text).into()),
            Term::Constant(value) => value.clone(),
            Term::HasField(path) => Val::Bool(self.find(path)?.is_some()),
            Term::Key => Val::of_key(self.row.key)?,
            Term::Local(slot) => self.locals[*slot].clone()?,
            Term::Append(slot, member) => self.append(*slot, member)?,
            Term::Has(map, name) => {
                Val::Bool(self.value(map)?.field(name, &mut self.steps)?.is_some())
            }
            Term::Select(map, name) => self
                .value(map)?
                .field(name, &mut self.steps)?
                .ok_or_else(|| format!("a map has no field {name}"))?,
            Term::List(members) => Val::List(self.values(members)?.into()),
            Term::Map(entries) => self.map(entries)?,
            Term::NotFalse(term) => Val::Bool(!matches!(self.value(term), Ok(Val::Bool(false)))),
            Term::If(terms) => {
                let chosen = if self.truth(&terms[0])? { 1 } else { 2 };
                self.value(&terms[chosen])?
            }
            Term::Matches(text, pattern) => self.matches(text, pattern)?,
            Term::Call(function, arguments) => {
                function.call(&self.values(arguments)?, &mut self.steps)?
            }
            Term::Loop(each) => self.each(each)?,
        };
        self.steps.take_bytes(value.bytes()).map(|()| value)
    }

    fn values(&mut self, terms: &'a [Term]) -> Result<Vec<Val<'a>>, Fault> {
        terms.iter().map(|term| self.value(term)).collect()
    }

    fn truth(&mut self, term: &'a Term) -> Result<bool, Fault> {
        match self.value(term)? {
            Val::Bool(truth) => Ok(truth),
            other => Err(format!("{} is not true or false", other.kind())),
        }
    }

    fn either(&mut self, decides: bool, [one, two]: &'a [Term; 2]) -> Result<bool, Fault> {
        let first = self.truth(one);
        if first == Ok(decides) {
            return first;
        }
        let second = self.truth(two);
        if second == Ok(decides) { second } else { first.and(second) }
    }

    #[inline(always)]
    fn find(&self, path: &[String]) -> Result<Option<Part<'a>>, Fault> {
        let mut part = self.row.document;
        for name in path {
            let Some(inner) = part.field(name).map_err(damaged)? else { return Ok(None) };
            part = inner;
        }
        Ok(Some(part))
    }

    fn field(&mut self, path: &[String]) -> Outcome<'a> {
        let missing = || {
            let (path, row) = (path.join("."), if path.len() == 1 { "_row." } else { "" });
            format!("the row has no field {path}; test for it with has({row}{path})")
        };
        Val::of(self.find(path)?.ok_or_else(missing)?, &mut self.steps)
    }

    fn append(&mut self, slot: usize, member: &'a Term) -> Outcome<'a> {
        let member = self.value(member)?;
        let mut list = std::mem::replace(&mut self.locals[slot], Ok(Val::Null))?;
        if let Val::List(members) = &mut list {
            Arc::make_mut(members).push(member);
        }
        Ok(list)
    }

    fn map(&mut self, entries: &'a [[Term; 2]]) -> Outcome<'a> {
        let mut fields = Vec::new();
        for [name, value] in entries {
            let Val::Text(name) = self.value(name)? else {
                return Err("the keys of a map must be strings".to_owned());
            };
            fields.push((name, self.value(value)?));
        }
        fields.sort_by(|one, two| one.0.cmp(&two.0));
        if fields.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err("a map has a key twice".to_owned());
        }
        Ok(Val::Map(fields.into()))
    }

    /// Each byte is a step: a pattern may take much longer over one than a comparison.
    fn matches(&mut self, text: &'a Term, pattern: &Regex) -> Outcome<'a> {
        match self.value(text)? {
            Val::Text(text) => {
                self.steps.take(text.len()).map(|()| Val::Bool(pattern.is_match(&text)))
            }
            other => Err(format!("matches() does not take {}", other.kind())),
        }
    }

    fn each(&mut self, each: &'a Loop) -> Outcome<'a> {
        let members = match self.value(&each.range)? {
            Val::List(members) => members,
            other => {
                let fields = other
                    .fields(&mut self.steps)?
                    .ok_or_else(|| format!("{} has no members", other.kind()))?;
                Arc::new(fields.iter().map(|(name, _)| Val::Text(name.clone())).collect())
            }
        };
        let (slot, first) = (self.locals.len(), self.value(&each.first));
        self.locals.extend([first, Ok(Val::Null)]);
        for member in members.iter() {
            if self.steps.take_bytes(member.bytes()).is_err()
                || self.truth(&each.goes_on) != Ok(true)
            {
                break;
            }
            self.locals[slot + 1] = Ok(member.clone());
            self.locals[slot] = self.value(&each.step);
        }
        let result = self.value(&each.result);
        self.locals.truncate(slot);
        result
    }
}
