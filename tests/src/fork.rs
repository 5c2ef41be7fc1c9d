//! A fork's pages in memory.

use types::BLOCK_SIZE;
use wal::Page;

/// Pages per chunk.
const CHUNK_PAGES: usize = 128;
/// Pages are aligned like the machine's memory pages, as in a server's buffers.
const ALIGNMENT: usize = 4096;

/// Consecutive pages from block 0 on. Growing never moves a page, and memory is used only once pages are written to.
#[derive(Default)]
pub struct Fork {
    chunks: Vec<Chunk>,
    blocks: usize,
}

struct Chunk {
    memory: Vec<u8>,
    /// Where the first page begins in `memory`.
    from: usize,
}

impl Chunk {
    fn zeroed() -> Chunk {
        let memory = vec![0; CHUNK_PAGES * BLOCK_SIZE + ALIGNMENT];
        let from = memory.as_ptr().align_offset(ALIGNMENT);
        assert!(from < ALIGNMENT);
        Chunk { memory, from }
    }

    fn pages(&self) -> &[Page] {
        self.memory[self.from..].as_chunks().0
    }

    fn pages_mut(&mut self) -> &mut [Page] {
        self.memory[self.from..].as_chunks_mut().0
    }
}

impl Clone for Fork {
    fn clone(&self) -> Fork {
        let mut copy = Fork::default();
        for (block, page) in self.iter().enumerate() {
            *copy.get_or_extend(block) = *page;
        }
        copy
    }
}

impl Fork {
    /// Returns the number of pages.
    pub fn blocks(&self) -> usize {
        self.blocks
    }

    pub fn get(&self, block: usize) -> Option<&Page> {
        let is_there = block < self.blocks;
        is_there.then(|| &self.chunks[block / CHUNK_PAGES].pages()[block % CHUNK_PAGES])
    }

    pub fn get_mut(&mut self, block: usize) -> Option<&mut Page> {
        let is_there = block < self.blocks;
        is_there.then(|| &mut self.chunks[block / CHUNK_PAGES].pages_mut()[block % CHUNK_PAGES])
    }

    /// Returns the page. If it does not exist, it is created, along with the pages before it, and filled with zeros.
    pub fn get_or_extend(&mut self, block: usize) -> &mut Page {
        if block >= self.blocks {
            self.chunks.resize_with(block / CHUNK_PAGES + 1, Chunk::zeroed);
            self.blocks = block + 1;
        }
        &mut self.chunks[block / CHUNK_PAGES].pages_mut()[block % CHUNK_PAGES]
    }

    /// Drops pages from `blocks` on.
    pub fn truncate(&mut self, blocks: usize) {
        if blocks >= self.blocks {
            return;
        }
        self.chunks.truncate(blocks.div_ceil(CHUNK_PAGES));
        // Everything after the end must be zeros.
        if let Some(last) = self.chunks.last_mut()
            && !blocks.is_multiple_of(CHUNK_PAGES)
        {
            last.pages_mut()[blocks % CHUNK_PAGES..CHUNK_PAGES].fill([0; BLOCK_SIZE]);
        }
        self.blocks = blocks;
    }

    pub fn iter(&self) -> impl Iterator<Item = &Page> {
        let pages = self.chunks.iter().flat_map(|chunk| &chunk.pages()[..CHUNK_PAGES]);
        pages.take(self.blocks)
    }
}
