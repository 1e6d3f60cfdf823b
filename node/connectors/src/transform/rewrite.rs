//! Copies a document into a builder, step by step. Values without a step are not decoded.

use tidegate_proto::document::{Builder, Member, Members, Node, Part, Plain, Reader};
use tidegate_proto::{DocumentError, Value};

use super::secret::Keys;
use super::steps::{Found, Keeps, Step};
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

/// A field that gets another name. It is written after the others, and so replaces one of that name.
struct Renamed<'a> {
    name: &'a str,
    to_top: bool,
    member: Member<'a>,
    step: &'a Step,
    only_named: bool,
}

pub(super) struct Rewriter<'a> {
    keys: Option<&'a Keys>,
    pass: Pass,
    document: Part<'a>,
    reader: Reader<'a>,
    out: &'a mut Builder,
    renamed: Vec<Renamed<'a>>,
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
            let step = match above.find(name) {
                Found::Step(step) => step,
                Found::Inside => continue,
                Found::None if only_named => continue,
                Found::None | Found::Kept => {
                    let member = self.reader.member(members, index)?;
                    self.copy(name, member)?;
                    continue;
                }
            };
            let member = self.reader.member(members, index)?;
            self.field(name, member, step, only_named)?;
        }
        while let Some(at) =
            self.renamed[waiting..].iter().position(|it| self.objects == 1 || !it.to_top)
        {
            let Renamed { name, member, step, only_named, .. } = self.renamed.remove(waiting + at);
            self.value(name, member, step, only_named)?;
        }
        self.objects -= 1;
        Ok(())
    }

    fn field(
        &mut self,
        name: &str,
        member: Member<'a>,
        step: &'a Step,
        only_named: bool,
    ) -> Outcome {
        let is_dropped = step.is_dropped || (only_named && step.keeps == Keeps::Unnamed);
        let only_named = only_named && step.keeps == Keeps::Some;
        match (self.pass, &step.rename) {
            (Pass::All | Pass::Hiding, _) if is_dropped => Ok(()),
            (Pass::All, Some(rename)) if rename.to_top && self.arrays > 0 => {
                Err(Unfit(format!("{} is in an array, and cannot move to the top", step.path)))
            }
            (Pass::All, Some(rename)) => {
                self.renamed.push(Renamed {
                    name: &rename.name,
                    to_top: rename.to_top,
                    member,
                    step,
                    only_named,
                });
                Ok(())
            }
            (Pass::All, None) if step.is_replaced => Ok(()),
            (Pass::All | Pass::Hiding | Pass::Masking, _) => {
                self.value(name, member, step, only_named)
            }
        }
    }

    fn value(
        &mut self,
        name: &str,
        member: Member<'a>,
        step: &'a Step,
        only_named: bool,
    ) -> Outcome {
        if let Some(how) = step.hide {
            return self.hide(name, member, step, how);
        }
        let canonical = step.canonical.filter(|_| self.pass == Pass::All);
        if let (Node::Array(members), true) = (member.node, canonical.is_some() || !step.is_leaf())
        {
            self.out.open_array(name)?;
            self.arrays += 1;
            for index in 0..members.count {
                let member = self.reader.member(&members, index)?;
                self.value("", member, step, only_named)?;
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
            self.copy(name, member)?;
        }
        Ok(())
    }

    fn hide(&mut self, name: &str, member: Member<'a>, step: &Step, how: Hide) -> Outcome {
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

    fn copy(&mut self, name: &str, member: Member<'a>) -> Outcome {
        let (Node::Array(members) | Node::Object(members)) = member.node else {
            self.out.encoded_scalar(name, member.bytes);
            return Ok(());
        };
        let is_object = matches!(member.node, Node::Object(_));
        if is_object { self.out.open_object(name) } else { self.out.open_array(name) }?;
        for index in 0..members.count {
            let name = if is_object { self.reader.name(&members, index)? } else { "" };
            let member = self.reader.member(&members, index)?;
            self.copy(name, member)?;
        }
        self.out.close();
        Ok(())
    }
}
