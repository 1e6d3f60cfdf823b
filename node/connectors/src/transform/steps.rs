//! What is done to the fields of a document, as a tree of their names.

use super::canonical::Canonical;
use super::table::Hide;

/// What is done at one path. In an array, the steps below it apply to each member.
#[derive(Clone, Debug, Default)]
pub(super) struct Step {
    pub(super) path: String,
    children: Vec<(String, Step)>,
    pub(super) keeps: Keeps,
    pub(super) is_dropped: bool,
    /// A derived field takes its place.
    pub(super) is_replaced: bool,
    pub(super) canonical: Option<Canonical>,
    pub(super) hide: Option<Hide>,
    pub(super) rename: Option<Rename>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Keeps {
    /// It stays unless a step above keeps only some.
    #[default]
    Unnamed,
    /// Only the fields below it that are named.
    Some,
    All,
}

#[derive(Clone, Debug)]
pub(super) struct Rename {
    pub(super) name: String,
    pub(super) to_top: bool,
}

/// The step for a field.
pub(super) enum Found<'a> {
    None,
    Step(&'a Step),
    /// Its name has dots, and leads into a field that is hidden or dropped as a whole.
    Inside,
    /// The same for one that is kept as a whole.
    Kept,
}

impl Step {
    /// The step at `path` below this one; made if there is none.
    pub(super) fn at(&mut self, path: &str) -> &mut Self {
        path.split('.').fold(self, Self::child)
    }

    fn child(&mut self, name: &str) -> &mut Self {
        let at = self.children.iter().position(|(it, _)| it == name).unwrap_or(self.children.len());
        if at == self.children.len() {
            let path = if self.path.is_empty() {
                name.to_owned()
            } else {
                format!("{}.{name}", self.path)
            };
            let keeps = if self.keeps == Keeps::All { Keeps::All } else { Keeps::Unnamed };
            self.children.push((name.to_owned(), Self { path, keeps, ..Self::default() }));
        }
        &mut self.children[at].1
    }

    /// Leaves out all that is not kept, and keeps `path`.
    pub(super) fn keep(&mut self, path: &str) {
        let mut step = self;
        for name in path.split('.') {
            step.keeps = step.keeps.max(Keeps::Some);
            step = step.child(name);
        }
        step.keep_all();
    }

    /// A name with dots leads to the steps below, without passing this one.
    fn keep_all(&mut self) {
        self.keeps = Keeps::All;
        self.children.iter_mut().for_each(|(_, child)| child.keep_all());
    }

    pub(super) fn is_leaf(&self) -> bool {
        self.children.is_empty()
    }

    #[inline]
    fn named(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|(it, _)| it == name).map(|(_, child)| child)
    }

    /// A name with dots counts as a path, so that a mask also covers flat documents and what an update
    /// changed. Numbers in it are places in arrays.
    #[inline]
    pub(super) fn find(&self, name: &str) -> Found<'_> {
        if let Some(child) = self.named(name) {
            return Found::Step(child);
        }
        if name.bytes().any(|byte| byte == b'.') { self.find_path(name) } else { Found::None }
    }

    #[cold]
    fn find_path(&self, name: &str) -> Found<'_> {
        let (mut step, mut is_kept) = (self, false);
        for (depth, part) in name.split('.').enumerate() {
            if step.is_dropped || step.hide.is_some() {
                return Found::Inside;
            }
            is_kept |= step.keeps == Keeps::All;
            match step.named(part) {
                Some(child) => step = child,
                None if depth > 0 && part.bytes().all(|byte| byte.is_ascii_digit()) => {}
                None if is_kept => return Found::Kept,
                None => return Found::None,
            }
        }
        Found::Step(step)
    }
}
