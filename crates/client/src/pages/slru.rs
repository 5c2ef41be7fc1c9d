//! Reads pages of transaction state.

use std::time::Duration;

use proto::v1;
use types::{Lsn, PageKey, SlruKind};

use super::questions::{ask_for_pages, context};
use super::read::{self, Question, SegmentFailure};
use super::{PageError, PageReader, Pages};

/// A request for pages of one SLRU as of an LSN in `[not_modified_since, lsn]`.
#[derive(Clone, Copy, Debug)]
pub struct SlruRequest<'a> {
    pub kind: SlruKind,
    pub pages: &'a [u32],
    pub lsn: Lsn,
    pub not_modified_since: Lsn,
    /// How long to keep asking one segment after the other.
    pub timeout: Duration,
}

impl PageReader {
    /// Reads pages of one SLRU.
    ///
    /// # Errors
    /// See [`PageError`].
    pub async fn get_slru_pages(&self, request: SlruRequest<'_>) -> Result<Pages, PageError> {
        read::read(self, request).await
    }
}

impl Question for SlruRequest<'_> {
    type Answer = Pages;

    fn blocks(&self) -> usize {
        self.pages.len()
    }

    fn patience(&self) -> Duration {
        self.timeout
    }

    fn page(&self) -> Option<PageKey> {
        None
    }

    fn pages(answer: &Pages) -> usize {
        answer.pages.len()
    }

    async fn ask(self, reader: &PageReader, index: usize) -> Result<Pages, SegmentFailure> {
        let message = v1::GetPagesRequest {
            context: Some(context(reader, index)),
            lsn: self.lsn.0,
            not_modified_since: self.not_modified_since.0,
            fork: None,
            blocks: self.pages.to_vec(),
            slru: Some(self.kind as u32),
            accepts_compressed: false,
        };
        ask_for_pages(reader, index, message).await
    }
}
