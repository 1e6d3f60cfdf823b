//! Snapshot pages that wait for the stream. Does no I/O.

use std::collections::VecDeque;

use tidegate_connectors::memory::Grant;
use tidegate_connectors::sources::Page;
use tidegate_proto::BatchBuilder;

/// A page that a chunk task has read.
#[derive(Debug)]
pub(crate) struct ReadPage {
    /// The chunk that it belongs to.
    pub(crate) chunk: u32,
    /// Its rows.
    pub(crate) rows: BatchBuilder,
    /// Set once transforms have replaced its rows, which are then all in scope: how many were read.
    pub(crate) read: Option<usize>,
    /// Where it ends, and the stream position at which it was read.
    pub(crate) page: Page,
    /// The memory that it takes, if that is counted.
    pub(crate) memory: Option<Grant>,
}

/// Pages that were read but not spooled, oldest first. Whoever adds them keeps the number bounded.
#[derive(Debug, Default)]
pub(crate) struct WaitingPages(VecDeque<ReadPage>);

impl WaitingPages {
    pub(crate) fn push(&mut self, page: ReadPage) {
        self.0.push_back(page);
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The oldest page that the stream has passed. Pages of one chunk leave in the order in which
    /// they were read.
    pub(crate) fn release(&mut self, passed: impl Fn(&[u8]) -> bool) -> Option<ReadPage> {
        let ready = |page: &ReadPage| page.page.seen.is_empty() || passed(&page.page.seen);
        let at = (0..self.0.len()).find(|at| {
            let page = &self.0[*at];
            let first = !self.0.range(..at).any(|older| older.chunk == page.chunk);
            first && ready(page)
        })?;
        self.0.remove(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(chunk: u32, seen: u8) -> ReadPage {
        let page = Page { seen: vec![seen].into(), ..Page::default() };
        ReadPage { read: None, chunk, rows: BatchBuilder::default(), page, memory: None }
    }

    #[test]
    fn a_page_waits_for_the_stream_and_for_older_pages_of_its_chunk() {
        let mut waiting = WaitingPages::default();
        for (chunk, seen) in [(0, 9), (0, 2), (1, 3)] {
            waiting.push(page(chunk, seen));
        }
        let upto = |position: u8| move |seen: &[u8]| seen[0] <= position;
        assert!(waiting.release(upto(1)).is_none());
        assert_eq!(waiting.release(upto(5)).unwrap().chunk, 1, "chunk 0 waits for its first page");
        assert!(waiting.release(upto(5)).is_none());
        assert_eq!(waiting.release(upto(9)).unwrap().page.seen[0], 9);
        assert_eq!(waiting.release(upto(9)).unwrap().page.seen[0], 2);
        assert_eq!(waiting.len(), 0);
    }
}
