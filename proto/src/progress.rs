//! Adding up the progress of a shard.

use bytes::Bytes;

use crate::v1::{Progress, SnapshotState};

/// The most gaps that `Progress.marked` lists.
const MARKED_MAX: usize = 32;

/// Adds `delta`, in which only what has changed is set, to `total`.
///
/// - The stream position, the state of the snapshot, each chunk, the last cut, the tally, the rewind and
///   the version of transforms are replaced if the delta has them. An ended stream stays ended.
/// - A snapshot that is over has no chunks. A higher round drops the chunks of the previous
///   one.
/// - Of the positions that an operator set, the latest is kept; of the gaps whose marks are
///   in the log, the last 32.
/// - A `whole` delta replaces the total: its reader may have started from an earlier position.
///
/// Absorbing the same delta again changes nothing, so a delta may also be complete. Deltas may
/// be combined: absorbing their sum has the same result as absorbing them one by one. This is
/// why a snapshot that starts again has a higher round.
///
/// ```
/// use tidegate_proto::absorb;
/// use tidegate_proto::v1::Progress;
///
/// let mut total = Progress { stream: "5".into(), ..Default::default() };
/// absorb(&mut total, &Progress { ended: true, ..Default::default() });
/// assert_eq!((total.stream.as_ref(), total.ended), (b"5".as_slice(), true));
/// ```
pub fn absorb(total: &mut Progress, delta: &Progress) {
    if delta.whole {
        *total = Progress { whole: true, ..Progress::default() };
    }
    if delta.round > total.round {
        total.round = delta.round;
        total.chunks.clear();
    }
    if !delta.stream.is_empty() {
        total.stream = delta.stream.clone();
    }
    if delta.snapshot != SnapshotState::Unspecified as i32 {
        total.snapshot = delta.snapshot;
    }
    if delta.cut.is_some() {
        total.cut.clone_from(&delta.cut);
    }
    if delta.tally.is_some() {
        total.tally.clone_from(&delta.tally);
    }
    if delta.rewind.is_some() {
        total.rewind.clone_from(&delta.rewind);
    }
    if !delta.transform.is_empty() {
        total.transform.clone_from(&delta.transform);
    }
    total.ended |= delta.ended;
    total.position_set = total.position_set.max(delta.position_set);
    if !delta.marked.is_empty() {
        total.marked.extend(&delta.marked);
        total.marked.sort_unstable();
        total.marked.dedup();
        total.marked.drain(..total.marked.len().saturating_sub(MARKED_MAX));
    }
    if matches!(total.snapshot(), SnapshotState::Complete | SnapshotState::Canceled) {
        total.chunks.clear();
        return;
    }
    for (chunk, progress) in &delta.chunks {
        total.chunks.insert(*chunk, progress.clone());
    }
}

/// Copies the byte fields of `progress`. Decoded from a message, they share its buffer and would
/// keep all of it in memory.
pub(crate) fn detach(progress: &mut Progress) {
    let cursors = progress.chunks.values_mut().map(|chunk| &mut chunk.cursor);
    for bytes in cursors.chain([&mut progress.stream]) {
        *bytes = Bytes::copy_from_slice(bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::v1::ChunkProgress;
    use proptest::prelude::*;

    use super::*;

    fn chunk(rows: u64) -> ChunkProgress {
        ChunkProgress { cursor: rows.to_string().into(), done: rows > 4, rows, bytes: rows * 9 }
    }

    fn with(stream: &str, chunks: &[(u32, u64)], snapshot: SnapshotState) -> Progress {
        Progress {
            stream: stream.to_owned().into(),
            chunks: chunks.iter().map(|&(number, rows)| (number, chunk(rows))).collect(),
            snapshot: snapshot as i32,
            ..Progress::default()
        }
    }

    #[test]
    fn only_fields_that_are_set_are_replaced() {
        let mut total = with("a", &[(0, 1), (1, 2)], SnapshotState::Running);
        absorb(&mut total, &with("", &[(1, 3)], SnapshotState::Unspecified));
        assert_eq!(total, with("a", &[(0, 1), (1, 3)], SnapshotState::Running));
        absorb(&mut total, &with("b", &[], SnapshotState::Unspecified));
        assert_eq!(total, with("b", &[(0, 1), (1, 3)], SnapshotState::Running));
    }

    #[test]
    fn a_complete_snapshot_has_no_chunks() {
        let mut total = with("a", &[(0, 1)], SnapshotState::Running);
        absorb(&mut total, &with("", &[(0, 5)], SnapshotState::Complete));
        assert_eq!(total, with("a", &[], SnapshotState::Complete));
    }

    #[test]
    fn a_whole_delta_replaces_the_total() {
        let mut total = with("a", &[(0, 9), (1, 2)], SnapshotState::Running);
        total.ended = true;
        let whole = Progress { whole: true, ..with("b", &[(1, 1)], SnapshotState::Running) };
        absorb(&mut total, &whole);
        assert_eq!(total, whole, "chunk 0 is no longer done, and the stream has not ended");
        let mut sum = with("c", &[(2, 9)], SnapshotState::Unspecified);
        absorb(&mut sum, &whole);
        assert_eq!(sum, whole, "it stays whole in a sum");
    }

    #[test]
    fn a_higher_round_drops_the_chunks_of_the_previous_one() {
        let mut total = with("a", &[(0, 9), (1, 2)], SnapshotState::Running);
        let second = Progress { round: 1, ..with("", &[(1, 1)], SnapshotState::Running) };
        absorb(&mut total, &second);
        assert_eq!(total, Progress { stream: "a".into(), ..second.clone() });
        absorb(&mut total, &Progress { round: 1, ..with("", &[(0, 2)], SnapshotState::Running) });
        assert_eq!(total.chunks.len(), 2, "the same round continues");
    }

    #[test]
    fn the_latest_position_that_was_set_is_kept() {
        let mut total = Progress { position_set: 2, ..Progress::default() };
        absorb(&mut total, &Progress { position_set: 1, ..Progress::default() });
        absorb(&mut total, &Progress::default());
        assert_eq!(total.position_set, 2);
    }

    #[test]
    fn an_ended_stream_stays_ended() {
        let mut total = Progress { ended: true, ..Progress::default() };
        absorb(&mut total, &Progress::default());
        assert!(total.ended);
    }

    fn any_progress(states: &'static [i32]) -> impl Strategy<Value = Progress> {
        let chunks = prop::collection::btree_map(0..4_u32, (0..9_u64).prop_map(chunk), 0..3);
        let rarely = || prop::bool::weighted(0.1);
        let set = prop_oneof![9 => Just(0), 1 => 1..4_u64];
        // Sometimes more than the limit.
        let marked = prop::collection::btree_set(1..50_u64, 0..30);
        let gaps = (set, prop_oneof![3 => Just(BTreeSet::new()), 1 => marked]);
        ("[a-c]?", chunks, prop::sample::select(states), rarely(), rarely(), gaps).prop_map(
            |(stream, chunks, snapshot, ended, whole, (position_set, marked))| Progress {
                stream: stream.into(),
                chunks,
                snapshot,
                ended,
                whole,
                round: 0,
                position_set,
                marked: marked.into_iter().collect(),
                ..Progress::default()
            },
        )
    }

    /// The deltas of a shard before, during and after several snapshots.
    fn any_history() -> impl Strategy<Value = Vec<Progress>> {
        let part = |states| prop::collection::vec(any_progress(states), 0..5);
        let snapshot = || {
            let parts = (part(&[0, 1]), part(&[0, 2, 4]), part(&[0]));
            parts.prop_map(|(during, end, after)| [during, end, after].concat())
        };
        let begun = |mut round: Vec<Progress>, number| {
            let begin = Progress { round: number, ..with("", &[], SnapshotState::Running) };
            round.insert(0, begin);
            round
        };
        (part(&[0]), snapshot(), snapshot(), snapshot()).prop_map(
            move |(before, first, second, third)| {
                [before, first, begun(second, 1), begun(third, 2)].concat()
            },
        )
    }

    proptest! {
        #[test]
        fn the_sum_of_deltas_equals_each_in_turn(history in any_history(), at in 0..20_usize) {
            let (start, deltas) = history.split_at(at.min(history.len()));
            let mut base = Progress::default();
            start.iter().for_each(|delta| absorb(&mut base, delta));

            let (mut stepped, mut sum) = (base.clone(), Progress::default());
            for delta in deltas {
                absorb(&mut stepped, delta);
                absorb(&mut sum, delta);
            }
            let mut jumped = base;
            absorb(&mut jumped, &sum);
            prop_assert_eq!(&stepped, &jumped);

            absorb(&mut jumped, &sum);
            prop_assert_eq!(stepped, jumped, "a repeat changes nothing");
        }
    }
}
