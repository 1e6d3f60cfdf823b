//! Remembers the shapes of documents, so that each is examined once.

use std::collections::BTreeMap;
use std::collections::hash_map::Entry;

use foldhash::{HashMap, HashSet};
use tidegate_proto::document::{Dictionary, Part, Shaper};
use tidegate_proto::v1::Observation;

use crate::schema::survey::{Sighting, Sizes, Survey};

/// Beyond this many sightings, of 12 bytes each, the shapes of a collection are forgotten: with many
/// optional fields, nearly every document has another.
const SIGHTINGS_MAX: usize = 1 << 16;

/// One document of a shape, and how many there are.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample<'a> {
    collection: &'a str,
    shape: u64,
    dictionary: &'a [u8],
    value: &'a [u8],
    count: u64,
}

/// The documents of one batch, by collection and shape.
#[derive(Debug, Default)]
pub(super) struct Samples<'a> {
    /// In the order of their first documents, so that fields are too.
    all: Vec<Sample<'a>>,
    index: HashMap<(&'a str, u64), usize>,
    recent: usize,
    shaper: Shaper<'a>,
}

impl<'a> Samples<'a> {
    /// An empty `value` is no document.
    #[inline]
    pub(super) fn add(&mut self, collection: &'a str, dictionary: &'a [u8], value: &'a [u8]) {
        if value.is_empty() {
            return;
        }
        let shape = self.shaper.shape(dictionary, value);
        let is_same =
            |it: &Sample<'_>| it.shape == shape && std::ptr::eq(it.collection, collection);
        if !self.all.get(self.recent).is_some_and(is_same) {
            self.recent = *self.index.entry((collection, shape)).or_insert_with(|| {
                self.all.push(Sample { collection, shape, dictionary, value, count: 0 });
                self.all.len() - 1
            });
        }
        self.all[self.recent].count += 1;
    }

    pub(super) fn by_collection(self) -> BTreeMap<&'a str, Vec<Sample<'a>>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for sample in self.all {
            groups.entry(sample.collection).or_default().push(sample);
        }
        groups
    }
}

/// The shapes of one collection, and how often their fields were seen.
#[derive(Debug)]
pub(super) struct Shapes {
    survey: Survey,
    known: HashMap<u64, Vec<Sighting>>,
    sightings: usize,
    /// The sightings of all shapes, even forgotten ones, and the fields that had a value in each.
    ever: HashSet<Sighting>,
    always: Option<HashSet<u32>>,
    has_news: bool,
    total: u64,
}

impl Default for Shapes {
    fn default() -> Self {
        Self {
            survey: Survey::new(Sizes::Rounded),
            known: HashMap::default(),
            sightings: 0,
            ever: HashSet::default(),
            always: None,
            has_news: false,
            total: 0,
        }
    }
}

impl Shapes {
    pub(super) fn add(&mut self, samples: &[Sample<'_>]) {
        if self.sightings > SIGHTINGS_MAX {
            (self.known, self.sightings) = (HashMap::default(), 0);
        }
        for sample in samples {
            self.count(sample);
        }
    }

    /// Whether a field has appeared, had a new type or was missing for the first time, since the last
    /// [`Shapes::clear_news`].
    pub(super) fn has_news(&self) -> bool {
        self.has_news
    }

    pub(super) fn clear_news(&mut self) {
        self.has_news = false;
    }

    /// What was counted since the last [`Shapes::reset`].
    pub(super) fn observation(&self) -> Observation {
        self.survey.observation()
    }

    /// How many documents that is.
    pub(super) fn documents(&self) -> u64 {
        self.survey.documents()
    }

    /// How many were ever counted.
    pub(super) fn total(&self) -> u64 {
        self.total
    }

    pub(super) fn reset(&mut self) {
        self.survey.reset();
    }

    fn count(&mut self, sample: &Sample<'_>) {
        let sightings = match self.known.entry(sample.shape) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(free) => {
                let document =
                    Dictionary::parse(sample.dictionary).map(|it| Part::new(it, sample.value));
                // A damaged document must not stop capture; sinks report it.
                let found = document.and_then(|it| self.survey.examine(it)).unwrap_or_default();
                self.sightings += found.len() + 1;
                let present: HashSet<_> = found.iter().filter_map(Sighting::valued_field).collect();
                let before = (self.ever.len(), self.always.as_ref().map(HashSet::len));
                self.ever.extend(&found);
                let always = self.always.get_or_insert_with(|| present.clone());
                always.retain(|field| present.contains(field));
                self.has_news |= before != (self.ever.len(), Some(always.len()));
                free.insert(found)
            }
        };
        self.survey.count(sightings, sample.count);
        self.total += sample.count;
    }
}
