//! Decides whether a sink differs in one key. Does no I/O.
//!
//! ```text
//!   log ───── from ──────────────── upto ─────────────── end
//!              │ the source is read  │  the sink is read  │
//!              │      due changes    │    later changes   │
//! ```
//!
//! A key without due changes was the same throughout the reading of the source, so the sink must have
//! what was read. For any other, it must have the last due change. It may also have a later one.

use std::collections::{HashMap, HashSet};

use tidegate_connectors::sinks::{Content, Keeps};
use tidegate_proto::v1::DifferenceKind as Kind;

use super::entry::Entry;

/// What holds for all keys of a look.
#[derive(Clone, Debug, Default)]
pub(super) struct Judge {
    /// By shard: the source was read after it had committed all up to here.
    pub(super) from: Vec<u64>,
    /// By shard: all that it had committed when it had been read. The sink had that before it was read.
    pub(super) upto: Vec<u64>,
    pub(super) keeps: Keeps,
    pub(super) may_repeat: bool,
    /// The export took no snapshot, so the sink lacks the keys that never changed.
    pub(super) lacks_rows: bool,
}

/// All that is known of one key.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// More than one if the source has listed it again.
    pub(super) source: Vec<Entry>,
    /// In order. For a history, also older changes.
    pub(super) logged: Vec<Entry>,
    /// In order.
    pub(super) found: Vec<Entry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) finding: Finding,
    /// What the sink should have, unless later changes have replaced that.
    pub(super) expected: Content,
    pub(super) has_moved: bool,
    pub(super) has_later: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    Equal,
    /// See the fields of `Comparison` with these names.
    Unchecked,
    Excused,
    Differs(Kind),
}

impl Judge {
    pub(super) fn decide(&self, known: &Known) -> Verdict {
        let is_after = |marks: &[u64], it: &Entry| it.at > marks[it.shard.unwrap_or(0) as usize];
        let (delivered, later) =
            known.logged.split_at(known.logged.partition_point(|it| !is_after(&self.upto, it)));
        let due = delivered.last().filter(|it| is_after(&self.from, it));
        let expected = due.map_or_else(|| read(&known.source), Entry::content);
        let has = known.found.last().map_or(Content::Absent, Entry::content);
        let is_later = |content| later.iter().any(|it| compare(it.content(), content).is_none());
        let is_excused = due.is_none()
            && known.found.is_empty()
            && (self.lacks_rows || self.keeps == Keeps::RecentChanges);
        let finding = match compare(expected, has) {
            Some(_) if is_later(has) => Finding::Equal,
            // The source may have shown a change that its stream has brought only later.
            Some(_) if due.is_none() && is_later(expected) => Finding::Equal,
            Some(_) if is_excused => Finding::Excused,
            Some(kind) => Finding::Differs(kind),
            None if expected == Content::Unknown || has == Content::Unknown => Finding::Unchecked,
            None => Finding::Equal,
        };
        let finding = match finding {
            Finding::Differs(_) => finding,
            Finding::Equal | Finding::Unchecked | Finding::Excused => {
                self.flaw(delivered, known).map_or(finding, Finding::Differs)
            }
        };
        let has_later = !later.is_empty();
        Verdict { finding, expected, has_moved: due.is_some() || has_later, has_later }
    }

    /// What is wrong although the state is right.
    fn flaw(&self, delivered: &[Entry], known: &Known) -> Option<Kind> {
        if self.keeps == Keeps::Rows {
            return (known.found.len() > 1).then_some(Kind::Doubled);
        }
        let mut places = HashSet::new();
        if !self.may_repeat
            && !known.found.iter().filter_map(Entry::place).all(|it| places.insert(it))
        {
            return Some(Kind::Doubled);
        }
        (self.keeps == Keeps::Changes && !has_all(delivered, known)).then_some(Kind::History)
    }
}

/// Transforms may route several rows to one key. Which of them a sink has depends on their last changes.
fn read(source: &[Entry]) -> Content {
    let first = source.first().map_or(Content::Absent, Entry::content);
    if source.iter().all(|it| it.content() == first) { first } else { Content::Unknown }
}

/// How `has` differs, if that can be told.
fn compare(expected: Content, has: Content) -> Option<Kind> {
    match (expected, has) {
        _ if expected == has => None,
        (Content::Unknown, _) | (Content::Row { .. }, Content::Unknown) => None,
        (Content::Absent, _) => Some(Kind::Extra),
        (_, Content::Absent) => Some(Kind::Missing),
        _ if document(expected) == document(has) => Some(Kind::Columns),
        _ => Some(Kind::Changed),
    }
}

/// Without its columns, which old changes of a history may lack.
fn document(content: Content) -> Content {
    match content {
        Content::Row { document, .. } => Content::Row { document, columns: 0 },
        Content::Absent | Content::Unknown => content,
    }
}

/// Whether a history has each of these changes: in its place, or, after a replay or a repair, in one that
/// no change of the key has in the log.
fn has_all(delivered: &[Entry], known: &Known) -> bool {
    let logged: HashSet<_> = known.logged.iter().map(Entry::place).collect();
    let found = known.found.iter().filter(|it| it.place().is_some());
    let found = found.map(|it| (it.place().filter(|_| logged.contains(&it.place())), it.content()));
    let found: HashSet<_> = found.map(|(place, content)| (place, document(content))).collect();
    let has =
        |place, content| found.contains(&(place, content)) || found.contains(&(None, content));
    delivered.iter().all(|it| {
        let contents = [document(it.content()), Content::Unknown];
        it.content() == Content::Unknown || contents.into_iter().any(|each| has(it.place(), each))
    })
}

/// The places of the logged changes of which a history has nothing. It may have one after a replay or a
/// repair, in a place that no change of the key has in the log.
pub(super) fn lacking(Known { logged, found, .. }: &Known) -> Vec<(u32, u64)> {
    let [places, taken] =
        [logged, found].map(|it| HashSet::<_>::from_iter(it.iter().filter_map(Entry::place)));
    let mut elsewhere = HashMap::<_, Vec<_>>::new();
    for entry in found.iter().filter(|it| it.place().is_some_and(|it| !places.contains(&it))) {
        elsewhere.entry(document(entry.content())).or_default().push(entry.place());
    }
    let mut is_elsewhere = |change: &Entry| {
        let copies = elsewhere.entry(document(change.content())).or_default();
        let later = copies.iter().position(|it| *it > change.place());
        later.map(|index| copies.remove(index)).is_some()
    };
    let absent = logged.iter().filter(|it| it.content() != Content::Unknown);
    let absent = absent.filter(|it| it.place().is_some_and(|it| !taken.contains(&it)));
    absent.filter(|it| !is_elsewhere(it)).filter_map(Entry::place).collect()
}

#[cfg(test)]
mod tests {
    use tidegate_connectors::sinks::FoundRow;

    use super::*;

    /// `SEQUENCE=VALUE`, separated by spaces. A value is a digit for a document, with `'` for other
    /// columns, `-` for a delete, or `?`.
    fn entries(text: &str) -> Vec<Entry> {
        let entry = |word: &str| {
            let (at, value) = word.split_once('=').unwrap_or(("0", word));
            let content = match value {
                "-" => Content::Absent,
                "?" => Content::Unknown,
                _ => Content::Row {
                    document: value[..1].parse().unwrap(),
                    columns: value.len() as u64,
                },
            };
            let change = Some((0, at.parse().unwrap())).filter(|(_, at)| *at > 0);
            Entry::new(&FoundRow { change, ..FoundRow::with_id(1, "", b"", content) })
        };
        text.split_whitespace().map(entry).collect()
    }

    /// Changes from 11 to 20 are due.
    fn judge(keeps: Keeps) -> Judge {
        Judge { from: vec![10], upto: vec![20], keeps, ..Judge::default() }
    }

    fn check(judge: &Judge, cases: &[(&str, &str, &str, Finding)]) {
        for (source, logged, found, expected) in cases {
            let [source, logged, found] = [source, logged, found].map(|it| entries(it));
            let known = Known { source, logged, found };
            assert_eq!(judge.decide(&known).finding, *expected, "{known:?}");
        }
    }

    #[test]
    fn a_key_at_rest_must_be_as_in_the_source() {
        check(
            &judge(Keeps::Rows),
            &[
                ("1", "", "1", Finding::Equal),
                ("1 1", "", "1", Finding::Equal),
                ("1", "", "", Finding::Differs(Kind::Missing)),
                ("", "", "1", Finding::Differs(Kind::Extra)),
                ("", "", "?", Finding::Differs(Kind::Extra)),
                ("1", "", "2", Finding::Differs(Kind::Changed)),
                ("1", "", "1'", Finding::Differs(Kind::Columns)),
                ("1", "", "1 1", Finding::Differs(Kind::Doubled)),
                ("?", "", "", Finding::Unchecked),
                ("1 2", "", "1", Finding::Unchecked),
                ("1", "", "?", Finding::Unchecked),
                // Capture has dropped the change to 2.
                ("2", "10=1", "1", Finding::Differs(Kind::Changed)),
            ],
        );
    }

    #[test]
    fn a_key_that_moves_must_be_as_its_last_due_change_or_a_later_one() {
        check(
            &judge(Keeps::Rows),
            &[
                ("1", "11=2 20=3", "3", Finding::Equal),
                ("1", "11=-", "", Finding::Equal),
                ("", "11=2", "2", Finding::Equal),
                ("1", "11=2 21=3 22=4", "3", Finding::Equal),
                ("1", "21=2", "1", Finding::Equal),
                ("1", "21=-", "", Finding::Equal),
                ("2", "21=2", "1", Finding::Equal),
                ("2", "11=2 20=3", "2", Finding::Differs(Kind::Changed)),
                ("1", "11=2 21=3", "1", Finding::Differs(Kind::Changed)),
                ("1", "21=3", "2", Finding::Differs(Kind::Changed)),
                ("1", "11=-", "1", Finding::Differs(Kind::Extra)),
                ("", "11=2", "", Finding::Differs(Kind::Missing)),
            ],
        );
    }

    #[test]
    fn a_history_must_have_each_retained_change_once() {
        check(
            &judge(Keeps::Changes),
            &[
                ("2", "5=1 6=2", "1=7 5=1' 6=2", Finding::Equal),
                ("", "5=1 6=-", "5=1 6=- -", Finding::Equal),
                ("2", "5=1 6=2", "6=2", Finding::Differs(Kind::History)),
                ("2", "5=1 6=2", "5=7 6=2", Finding::Differs(Kind::History)),
                ("1", "4=1 5=2 6=1", "5=2 6=1", Finding::Differs(Kind::History)),
                ("2", "5=1 6=2", "5=1 5=1 6=2", Finding::Differs(Kind::Doubled)),
                ("2", "5=1 6=2", "5=1", Finding::Differs(Kind::Changed)),
                // Replayed, or repaired.
                ("2", "5=1 6=2", "8=1 9=2", Finding::Equal),
                ("2", "5=1 6=2", "5=1 6=7 9=2", Finding::Equal),
                ("2", "6=2 21=3", "6=2", Finding::Equal),
            ],
        );
        let lenient = Judge { may_repeat: true, ..judge(Keeps::LastChanges) };
        check(&lenient, &[("2", "5=1 6=2", "6=2 6=2", Finding::Equal)]);
    }

    #[test]
    fn a_history_lacks_the_changes_that_it_has_neither_in_their_place_nor_later() {
        for (logged, found, expected) in [
            ("5=1 6=2 7=-", "5=1 6=2 7=-", &[][..]),
            ("5=1 6=2 7=-", "6=2", &[5, 7]),
            ("5=1 6=2", "5=9 6=2", &[]),
            ("5=1 6=2", "2=1 6=2", &[5]),
            ("5=1 6=2 7=1", "8=1 9=2", &[7]),
            ("5=?", "", &[]),
        ] {
            let known =
                Known { source: Vec::new(), logged: entries(logged), found: entries(found) };
            assert_eq!(Vec::from_iter(lacking(&known).iter().map(|it| it.1)), expected, "{found}");
        }
    }

    #[test]
    fn a_sink_that_need_not_have_a_key_is_excused_only_if_it_has_nothing_of_it() {
        for judge in [judge(Keeps::RecentChanges), Judge { lacks_rows: true, ..judge(Keeps::Rows) }]
        {
            check(
                &judge,
                &[
                    ("1", "", "", Finding::Excused),
                    ("1", "", "-", Finding::Differs(Kind::Missing)),
                    ("1", "11=1", "", Finding::Differs(Kind::Missing)),
                ],
            );
        }
    }
}
