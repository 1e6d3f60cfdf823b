//! Copies a document into a builder, step by step. Values without a step are not decoded.

use tidegate_proto::document::{Builder, Member, Members, Node, Part, Plain, Reader};
use tidegate_proto::{DocumentError, Value};

use super::secret::Keys;
use super::steps::{Found, Keeps, Rename, Step};
use super::table::Hide;
use crate::expression::Fault;

/// In place of a masked text. Other values become null, which fits a column of any type.
const MASKED: &str = "***";

/// Which steps are taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pass {
    All,
    /// Only those that hide a value or leave it out. None of them fails on a value.
    Hiding,
    /// Only those that hide a value, and all as masks.
    Masking,
}

/// A value, and what is done to it.
#[derive(Clone, Copy)]
struct Work<'a> {
    member: Member<'a>,
    step: &'a Step,
    /// Of the fields within it, only those with a step are kept.
    only_named: bool,
}

pub(super) struct Rewriter<'a> {
    keys: Option<&'a Keys>,
    pass: Pass,
    document: Part<'a>,
    reader: Reader<'a>,
    out: &'a mut Builder,
    /// These fields are written after the others, and so replace one that has their new name.
    renamed: Vec<(&'a Rename, Work<'a>)>,
    /// How many arrays and objects are open.
    arrays: usize,
    objects: usize,
}

/// Why a document cannot be rewritten.
pub(super) struct Unfit(pub(super) Fault);

impl From<DocumentError> for Unfit {
    fn from(error: DocumentError) -> Self {
        Self(error.to_string())
    }
}

type Outcome = Result<(), Unfit>;

/// Finishes `out` with what `steps` make of `document`, and with the `derived` fields.
pub(super) fn rewrite<'a>(
    document: Part<'a>,
    steps: &'a Step,
    derived: &[(&str, Value)],
    (keys, pass): (Option<&'a Keys>, Pass),
    out: &'a mut Builder,
) -> Outcome {
    let (reader, Node::Object(members)) = document.open()? else {
        return Err(Unfit("the row is not an object".to_owned()));
    };
    out.clear();
    out.open_object("")?;
    let mut it =
        Rewriter { keys, pass, document, reader, out, renamed: Vec::new(), arrays: 0, objects: 0 };
    it.fields(&members, steps, steps.keeps == Keeps::Some && pass != Pass::Masking)?;
    derived.iter().try_for_each(|(name, value)| it.out.value(name, value))?;
    it.out.close();
    Ok(it.out.finish()?)
}

impl<'a> Rewriter<'a> {
    fn fields(&mut self, members: &Members<'a>, above: &'a Step, only_named: bool) -> Outcome {
        let waiting = self.renamed.len();
        self.objects += 1;
        for index in 0..members.count {
            let name = self.reader.name(members, index)?;
            match above.find(name) {
                Found::Step(step) => {
                    let member = self.reader.member(members, index)?;
                    self.field(name, Work { member, step, only_named })?;
                }
                Found::Inside => {}
                Found::None if only_named => {}
                Found::None | Found::Kept => self.copy(name, members.encoding(index)?)?,
            }
        }
        while let Some(at) =
            self.renamed[waiting..].iter().position(|(to, _)| self.objects == 1 || !to.to_top)
        {
            let (to, work) = self.renamed.remove(waiting + at);
            self.value(&to.name, work)?;
        }
        self.objects -= 1;
        Ok(())
    }

    fn field(&mut self, name: &str, mut work: Work<'a>) -> Outcome {
        let step = work.step;
        let is_dropped = step.is_dropped || (work.only_named && step.keeps == Keeps::Unnamed);
        work.only_named &= step.keeps == Keeps::Some;
        match (self.pass, &step.rename) {
            (Pass::All | Pass::Hiding, _) if is_dropped => Ok(()),
            (Pass::All, Some(to)) if to.to_top && self.arrays > 0 => {
                Err(Unfit(format!("{} is in an array, and cannot move to the top", step.path)))
            }
            (Pass::All, Some(to)) => {
                self.renamed.push((to, work));
                Ok(())
            }
            (Pass::All, None) if step.is_replaced => Ok(()),
            (Pass::All | Pass::Hiding | Pass::Masking, _) => self.value(name, work),
        }
    }

    fn value(&mut self, name: &str, work: Work<'a>) -> Outcome {
        let Work { member, step, only_named } = work;
        if let Some(how) = step.hide {
            return self.hide(name, work, how);
        }
        let canonical = step.canonical.filter(|_| self.pass == Pass::All);
        if let (Node::Array(members), true) = (member.node, canonical.is_some() || !step.is_leaf())
        {
            self.out.open_array(name)?;
            self.arrays += 1;
            for index in 0..members.count {
                let member = self.reader.member(&members, index)?;
                self.value("", Work { member, ..work })?;
            }
            self.arrays -= 1;
            self.out.close();
        } else if let Some(canonical) = canonical {
            let value = canonical.apply(&self.document.inner(member.bytes).decode()?);
            self.out.value(name, &value.map_err(|why| Unfit(format!("{} {why}", step.path)))?)?;
        } else if let (Node::Object(members), false) = (member.node, step.is_leaf()) {
            self.out.open_object(name)?;
            self.fields(&members, step, only_named)?;
            self.out.close();
        } else if !only_named {
            self.copy(name, member.bytes)?;
        }
        Ok(())
    }

    fn hide(&mut self, name: &str, Work { member, step, .. }: Work<'a>, how: Hide) -> Outcome {
        let keys = self.keys.filter(|_| how != Hide::Mask && self.pass != Pass::Masking);
        let Some(keys) = keys.filter(|_| !matches!(member.node, Node::Null)) else {
            return Ok(match matches!(member.node, Node::String(_)) {
                true => self.out.plain(name, Plain::String(MASKED)),
                false => self.out.value(name, &Value::Null),
            }?);
        };
        let value = self.document.inner(member.bytes).decode()?;
        // Nobody could tell from its hash what was wrong with a value, so that is hashed as it is.
        let value = step.canonical.and_then(|it| it.apply(&value).ok()).unwrap_or(value);
        Ok(self.out.plain(name, Plain::String(&keys.hide(how, &value)?))?)
    }

    fn copy(&mut self, name: &str, encoding: &'a [u8]) -> Outcome {
        Ok(self.out.copy(name, self.document.inner(encoding))?)
    }
}
