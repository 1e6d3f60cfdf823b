//! Turns the parser's tree into terms: names are resolved, and patterns compiled.

use cel::IdedExpr;
use cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, LiteralValue, SelectExpr, operators,
};
use regex::{Regex, RegexBuilder};

use super::functions::{self, Function};
use super::number::{Arithmetic, Number};
use super::operators::Operator;
use super::scan::Decimals;
use super::value::Val;
use super::{Fault, KEY};

/// Of terms in terms, so that evaluating fits the stack of any thread.
const DEPTH_MAX: usize = 64;

/// The memory of one compiled pattern, and how many an expression may have.
const PATTERN_BYTES_MAX: usize = 256 << 10;
const PATTERNS_MAX: usize = 16;

/// The variables beside the fields of the row.
const ROW: &str = "_row";
const ROW_KEY: &str = "_key";

/// What `type(x)` can be compared with.
const TYPES: [&str; 10] = [
    "null_type",
    "bool",
    "int",
    "double",
    "string",
    "bytes",
    "timestamp",
    "duration",
    "list",
    "map",
];

#[derive(Debug)]
pub(super) enum Term {
    Constant(Val<'static>),
    /// A value of the row, by its path, and whether there is one.
    Field(Vec<String>),
    HasField(Vec<String>),
    Key,
    /// A variable of a [`Loop`], by its place among those of all loops around it.
    Local(usize),
    /// Takes the list in a variable, and adds a member.
    Append(usize, Box<Term>),
    Has(Box<Term>, String),
    Select(Box<Term>, String),
    List(Vec<Term>),
    Map(Vec<[Term; 2]>),
    /// `||` if true, `&&` if false: one side with that value decides, even if the other fails.
    Either(bool, Box<[Term; 2]>),
    /// False only if its term is.
    NotFalse(Box<Term>),
    If(Box<[Term; 3]>),
    Operator(Operator, Box<[Term; 2]>),
    Matches(Box<Term>, Regex),
    Call(&'static Function, Vec<Term>),
    Loop(Box<Loop>),
}

/// What macros such as `exists` and `map` become. It adds two variables: the result so far, then the
/// member.
#[derive(Debug)]
pub(super) struct Loop {
    pub(super) range: Term,
    pub(super) first: Term,
    pub(super) goes_on: Term,
    pub(super) step: Term,
    pub(super) result: Term,
}

pub(super) struct Compiler {
    decimals: Decimals,
    locals: Vec<String>,
    depth: usize,
    patterns: usize,
    pub(super) reads: Vec<String>,
}

impl Compiler {
    pub(super) fn new(decimals: Decimals) -> Self {
        Self { decimals, locals: Vec::new(), depth: 0, patterns: 0, reads: Vec::new() }
    }

    pub(super) fn term(&mut self, tree: &IdedExpr) -> Result<Term, Fault> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(too_deep());
        }
        let term = match (&tree.expr, self.path(tree)) {
            (_, Some(path)) => Term::Field(self.read(path)),
            (Expr::Ident(name), _) => match self.local(name) {
                Some(slot) => Term::Local(slot),
                None => {
                    self.reads.push(KEY.to_owned());
                    Term::Key
                }
            },
            (Expr::Literal(literal), _) => Term::Constant(self.constant(literal)),
            (Expr::Select(select), _) => self.select(select)?,
            (Expr::Call(call), _) => self.call(call)?,
            (Expr::Comprehension(each), _) => Term::Loop(Box::new(self.each(each)?)),
            (Expr::List(list), _) => list_of(self.terms(&list.elements)?),
            (Expr::Map(map), _) => Term::Map(
                map.entries.iter().map(|it| self.entry(&it.expr)).collect::<Result<_, _>>()?,
            ),
            (Expr::Struct(_) | Expr::Unspecified, _) => {
                return Err("there are no message types".to_owned());
            }
        };
        self.depth -= 1;
        Ok(term)
    }

    fn terms<'a>(
        &mut self,
        trees: impl IntoIterator<Item = &'a IdedExpr>,
    ) -> Result<Vec<Term>, Fault> {
        trees.into_iter().map(|tree| self.term(tree)).collect()
    }

    fn local(&self, name: &str) -> Option<usize> {
        self.locals.iter().rposition(|local| local == name)
    }

    /// The path in the row, if `tree` is nothing else.
    fn path(&self, tree: &IdedExpr) -> Option<Vec<String>> {
        match &tree.expr {
            Expr::Ident(name) if self.local(name).is_some() || name == ROW_KEY => None,
            Expr::Ident(name) if name == ROW => Some(Vec::new()),
            Expr::Ident(name) => Some(vec![name.clone()]),
            Expr::Select(select) if !select.test => self.path_to(select),
            _ => None,
        }
    }

    fn path_to(&self, select: &SelectExpr) -> Option<Vec<String>> {
        let mut path = self.path(&select.operand)?;
        path.push(select.field.clone());
        Some(path)
    }

    fn read(&mut self, path: Vec<String>) -> Vec<String> {
        self.reads.push(path.join("."));
        path
    }

    fn select(&mut self, select: &SelectExpr) -> Result<Term, Fault> {
        if let Some(path) = self.path_to(select) {
            return Ok(Term::HasField(self.read(path)));
        }
        let term = if select.test { Term::Has } else { Term::Select };
        Ok(term(self.term(&select.operand)?.into(), select.field.clone()))
    }

    fn constant(&self, literal: &LiteralValue) -> Val<'static> {
        match literal {
            LiteralValue::Null => Val::Null,
            LiteralValue::Boolean(truth) => Val::Bool(*truth.inner()),
            LiteralValue::Int(whole) => Val::Number(Number::whole(*whole.inner())),
            LiteralValue::UInt(whole) => Val::Number(Number::whole(*whole.inner())),
            LiteralValue::String(text) => Val::Text(text.inner().to_owned().into()),
            LiteralValue::Bytes(bytes) => Val::Bytes(bytes.inner().to_vec().into()),
            LiteralValue::Double(number) => {
                let size = number.inner().abs();
                let exact =
                    self.decimals.get(&size.to_bits()).copied().unwrap_or(Number::Double(size));
                Val::Number(if number.inner().is_sign_negative() { exact.negated() } else { exact })
            }
        }
    }

    fn entry(&mut self, entry: &EntryExpr) -> Result<[Term; 2], Fault> {
        let EntryExpr::MapEntry(entry) = entry else {
            return Err("there are no message types".to_owned());
        };
        Ok([self.term(&entry.key)?, self.term(&entry.value)?])
    }

    fn each(&mut self, each: &ComprehensionExpr) -> Result<Loop, Fault> {
        let (range, first) = (self.term(&each.iter_range)?, self.term(&each.accu_init)?);
        self.locals.extend([each.accu_var.clone(), each.iter_var.clone()]);
        let (goes_on, step) = (self.term(&each.loop_cond)?, self.term(&each.loop_step)?);
        let result = self.term(&each.result)?;
        self.locals.truncate(self.locals.len() - 2);
        Ok(Loop { range, first, goes_on, step, result })
    }

    fn call(&mut self, call: &CallExpr) -> Result<Term, Fault> {
        let name = call.func_name.as_str();
        let trees: Vec<_> = call.target.as_deref().into_iter().chain(&call.args).collect();
        if let (Some(operator), [one, two]) = (operator(name), &trees[..]) {
            return self.operation(operator, one, two);
        }
        Ok(match (name, &trees[..]) {
            (operators::LOGICAL_OR | operators::LOGICAL_AND, [one, two]) => Term::Either(
                name == operators::LOGICAL_OR,
                [self.term(one)?, self.term(two)?].into(),
            ),
            (operators::CONDITIONAL, [when, then, other]) => {
                Term::If([self.term(when)?, self.term(then)?, self.term(other)?].into())
            }
            (operators::NOT_STRICTLY_FALSE, [only]) => Term::NotFalse(self.term(only)?.into()),
            ("matches", [text, pattern]) => {
                Term::Matches(self.term(text)?.into(), self.pattern(pattern)?)
            }
            _ => Term::Call(functions::find(name, trees.len())?, self.terms(trees)?),
        })
    }

    fn operation(
        &mut self,
        operator: Operator,
        one: &IdedExpr,
        two: &IdedExpr,
    ) -> Result<Term, Fault> {
        // `map` and `filter` add to their result, which must not be copied each time.
        if let (Operator::Arithmetic(Arithmetic::Add), Expr::Ident(name), Expr::List(list)) =
            (operator, &one.expr, &two.expr)
            && let (Some(slot), [member]) =
                (self.local(name).filter(|_| name.starts_with('@')), &list.elements[..])
        {
            return Ok(Term::Append(slot, self.term(member)?.into()));
        }
        Ok(Term::Operator(operator, [self.beside(one, two)?, self.beside(two, one)?].into()))
    }

    /// Beside `type(x)`, the names of types are not fields.
    fn beside(&mut self, tree: &IdedExpr, other: &IdedExpr) -> Result<Term, Fault> {
        let named = |tree: &IdedExpr| match &tree.expr {
            Expr::Ident(name) => TYPES
                .iter()
                .find(|it| *it == name)
                .map(|it| Term::Constant(Val::Text((*it).into()))),
            _ => None,
        };
        let types = match &tree.expr {
            Expr::List(list) => list.elements.iter().map(named).collect::<Option<_>>().map(list_of),
            _ => named(tree),
        };
        let is_type = matches!(&other.expr, Expr::Call(call) if call.func_name == "type");
        types.filter(|_| is_type).map_or_else(|| self.term(tree), Ok)
    }

    fn pattern(&mut self, tree: &IdedExpr) -> Result<Regex, Fault> {
        let Expr::Literal(LiteralValue::String(pattern)) = &tree.expr else {
            return Err("the pattern of matches() must be written out".to_owned());
        };
        self.patterns += 1;
        if self.patterns > PATTERNS_MAX {
            return Err(format!("it has more than {PATTERNS_MAX} patterns"));
        }
        let built = RegexBuilder::new(pattern.inner()).size_limit(PATTERN_BYTES_MAX).build();
        built.map_err(|error| {
            format!(
                "a pattern is refused: {}",
                error.to_string().lines().last().unwrap_or_default()
            )
        })
    }
}

/// A list of constants is made once.
fn list_of(members: Vec<Term>) -> Term {
    let constant =
        |term: &Term| if let Term::Constant(value) = term { Some(value.clone()) } else { None };
    match members.iter().map(constant).collect::<Option<Vec<_>>>() {
        Some(constants) => Term::Constant(Val::List(constants.into())),
        None => Term::List(members),
    }
}

fn operator(name: &str) -> Option<Operator> {
    use std::cmp::Ordering;
    Some(match name {
        operators::ADD => Operator::Arithmetic(Arithmetic::Add),
        operators::SUBSTRACT => Operator::Arithmetic(Arithmetic::Subtract),
        operators::MULTIPLY => Operator::Arithmetic(Arithmetic::Multiply),
        operators::DIVIDE => Operator::Arithmetic(Arithmetic::Divide),
        operators::MODULO => Operator::Arithmetic(Arithmetic::Remainder),
        operators::EQUALS => Operator::Equals(true),
        operators::NOT_EQUALS => Operator::Equals(false),
        operators::LESS => Operator::Order(Ordering::is_lt),
        operators::LESS_EQUALS => Operator::Order(Ordering::is_le),
        operators::GREATER => Operator::Order(Ordering::is_gt),
        operators::GREATER_EQUALS => Operator::Order(Ordering::is_ge),
        operators::IN => Operator::In,
        operators::INDEX => Operator::Index,
        _ => return None,
    })
}

pub(super) fn too_deep() -> String {
    format!("its terms are nested deeper than {DEPTH_MAX}")
}
