//! The questions that a segment answers: how to ask each of them, and how to check its answer.

use std::time::Duration;

use proto::v1;
use types::{BLOCK_SIZE, Lsn, PageKey};

use super::read::{Question, SegmentFailure};
use super::{PageContent, PageReader, PageRequest, Pages, UnchangedRequest};
use crate::CallError;
use crate::error::within;

impl Question for PageRequest<'_> {
    type Answer = Pages;

    fn blocks(&self) -> usize {
        self.blocks.len()
    }

    fn patience(&self) -> Duration {
        self.patience
    }

    fn page(&self) -> Option<PageKey> {
        let block = *self.blocks.first()?;
        Some(PageKey::Relation {
            rel: self.fork,
            block,
        })
    }

    fn pages(answer: &Pages) -> usize {
        answer.pages.len()
    }

    async fn ask(self, reader: &PageReader, index: usize) -> Result<Pages, SegmentFailure> {
        let message = v1::GetPagesRequest {
            context: Some(context(reader, index)),
            lsn: self.lsn.0,
            not_modified_since: self.not_modified_since.0,
            fork: Some(self.fork.into()),
            blocks: self.blocks.to_vec(),
            slru: None,
            accepts_compressed: self.blocks.len() > 1,
        };
        match ask_for_pages(reader, index, message.clone()).await {
            // Only a node that decompresses a damaged image itself notices that, and mends it.
            Err(SegmentFailure::Page(_)) if message.accepts_compressed => {
                let plain = v1::GetPagesRequest {
                    accepts_compressed: false,
                    ..message
                };
                ask_for_pages(reader, index, plain).await
            }
            outcome => outcome,
        }
    }
}

impl Question for UnchangedRequest {
    type Answer = u128;

    /// The answer takes about as long as one page.
    fn blocks(&self) -> usize {
        1
    }

    fn patience(&self) -> Duration {
        self.patience
    }

    fn page(&self) -> Option<PageKey> {
        Some(PageKey::Relation {
            rel: self.fork,
            block: self.first_block,
        })
    }

    fn pages(_answer: &u128) -> usize {
        0
    }

    async fn ask(self, reader: &PageReader, index: usize) -> Result<u128, SegmentFailure> {
        let message = v1::GetUnchangedRequest {
            context: Some(context(reader, index)),
            since: self.since.0,
            lsn: self.lsn.0,
            fork: Some(self.fork.into()),
            first_block: self.first_block,
        };
        let mut client = reader.segments[index].place().node.pages();
        let reply = within(patience(reader), client.get_unchanged(message)).await?;
        if let Some(refused) = reply.refused {
            return Err(CallError::refusal(refused).into());
        }
        let bits = reply.unchanged[..].try_into().map(u128::from_le_bytes);
        Ok(bits.map_err(|_| CallError::Malformed(format!("a bitmap of {} bytes", reply.unchanged.len())))?)
    }
}

pub(super) fn context(reader: &PageReader, index: usize) -> v1::Context {
    reader
        .attachment()
        .context(reader.segments[index].member.segment)
        .into()
}

fn patience(reader: &PageReader) -> Duration {
    reader.transport.timeouts.connect + reader.transport.timeouts.request
}

/// Sends a request, and checks the answer against it.
pub(super) async fn ask_for_pages(
    reader: &PageReader,
    index: usize,
    request: v1::GetPagesRequest,
) -> Result<Pages, SegmentFailure> {
    let (blocks, lowest, highest) = (
        request.blocks.clone(),
        Lsn(request.not_modified_since),
        Lsn(request.lsn),
    );
    let place = reader.segments[index].place();
    let reply = place.stream.ask(request, patience(reader)).await?;
    if let Some(refused) = reply.refused {
        return Err(CallError::refusal(refused).into());
    }
    let malformed = |text: String| SegmentFailure::Call(CallError::Malformed(text));
    let lsn = Lsn(reply.lsn);
    if reply.pages.len() != blocks.len() {
        return Err(malformed(format!(
            "{} pages for {} blocks",
            reply.pages.len(),
            blocks.len()
        )));
    }
    if lsn < lowest || lsn > highest {
        return Err(malformed(format!(
            "pages as of {lsn}, requested {lowest} to {highest}"
        )));
    }
    let has_checksums = reader.attachment().facts.data_checksums;
    let pages = reply
        .pages
        .into_iter()
        .zip(blocks)
        .map(|(page, block)| match (page.error.is_empty(), page.page.len()) {
            (false, _) => Err(SegmentFailure::Page(page.error)),
            (true, 0) if !page.compressed.is_empty() => {
                decompress(&page.compressed, has_checksums.then_some(block)).ok_or_else(|| {
                    SegmentFailure::Page(format!("the stored image of block {block} is damaged"))
                })
            }
            (true, 0) => Ok(PageContent::Zeros),
            (true, BLOCK_SIZE) => Ok(PageContent::Bytes(page.page)),
            (true, length) => Err(malformed(format!("a page of {length} bytes"))),
        })
        .collect::<Result<Vec<_>, _>>()?;
    Ok(Pages { pages, lsn })
}

/// Decodes `Page.compressed`, and gives the page the checksum of this block. Returns `None` if it is damaged.
fn decompress(compressed: &[u8], checksum_for: Option<u32>) -> Option<PageContent> {
    let (crc, lz4) = compressed.split_first_chunk()?;
    let mut page = Box::new([0; BLOCK_SIZE]);
    let length = lz4_flex::block::decompress_into(lz4, &mut page[..]).ok()?;
    if length != BLOCK_SIZE || crc32c::crc32c(&page[..]).to_le_bytes() != *crc {
        return None;
    }
    if let Some(block) = checksum_for {
        wal::set_page_checksum(&mut page, block);
    }
    Some(PageContent::Bytes((page as Box<[u8]>).into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compressed_page_gets_its_checksum_and_a_damaged_one_is_refused() {
        let mut page: wal::Page = std::array::from_fn(|at| (at * 31 + at / 97) as u8);
        let good = [
            &crc32c::crc32c(&page).to_le_bytes()[..],
            &lz4_flex::block::compress(&page),
        ]
        .concat();
        let plain = PageContent::Bytes(page.to_vec().into());
        assert_eq!(decompress(&good, None).as_ref(), Some(&plain));
        wal::set_page_checksum(&mut page, 7);
        assert_eq!(
            decompress(&good, Some(7)),
            Some(PageContent::Bytes(page.to_vec().into()))
        );
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0x10;
            // A changed offset may lead to the same bytes.
            assert!(
                decompress(&bad, None).is_none_or(|found| found == plain),
                "byte {at}"
            );
            assert_eq!(decompress(&good[..at], None), None, "cut at {at}");
        }
    }
}
