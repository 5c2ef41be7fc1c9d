//! Exports a volume's content as an ordinary data directory for a stock server: the way back.
//!
//! ```text
//!  observe, hold a read point ──► image (sizes, transaction state, maps, …) ──► directory
//!                                 pages of each fork, many requests at once ──► files
//!                                 the last WAL segment + a shutdown checkpoint ──► pg_wal, pg_control
//! ```
//!
//! Instead of ending with a checkpoint of its own, the copy can follow the volume (module `standby`).
//!
//! A page that no segment can build does not keep the others from being copied. It stays empty, and the result names
//! its relation.
//!
//! The export does not take the volume, so its writer continues. Transactions in progress at the LSN are aborted, as
//! after a crash.

pub(crate) mod placeholders;
mod read_point;
mod standby;

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use types::{BLOCK_SIZE, ForkNumber, Lsn, RelFork, VolumeId};
use wal::WalBuilder;

use client::{
    Attachment, ClientConfig, ConfigError, ImageEvent, ObserveError, PageContent, PageError, PageReader,
    PageRequest, StateError, Transport, compute_image, read_wal,
};
use pgdata::{
    self, AuthMethod, BLOCKS_PER_FILE, Builder, Built, Failure, Files, Keep, Layout, NewDirectoryError,
    OldFiles, Opening, OrdinaryDirectory, RelationName, TablespacePlace,
};

/// Pages to request at a time: 2 MB, which divides a file evenly.
const PAGES_PER_REQUEST: u32 = 256;
const _: () = assert!(BLOCKS_PER_FILE.is_multiple_of(PAGES_PER_REQUEST));
/// The most requests for pages that are in flight at the same time.
const REQUESTS_IN_FLIGHT: usize = 8;
/// How long to wait for each request, because the segments have all of their pages to build.
const PAGE_PATIENCE: Duration = Duration::from_secs(120);

/// What to export, and where to write it.
#[derive(Clone, Debug)]
pub struct ExportRequest {
    /// A directory that is empty or does not exist yet.
    pub pgdata: PathBuf,
    /// The end of a record that the nodes still keep. `None` for all that may have been acknowledged.
    pub lsn: Option<Lsn>,
    /// The directory for tablespaces, with a subdirectory for each. It must be empty or not exist yet. `None` to put
    /// them into `pg_tblspc` itself.
    pub tablespaces: Option<PathBuf>,
    pub auth: AuthMethod,
    /// The `restore_command` with which the copy follows the volume as a standby. `None` for a cluster of its own.
    pub standby: Option<String>,
    /// The user and group that the server runs as. `None` for those of the caller.
    pub owner: Option<(u32, u32)>,
}

/// The progress of an export.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExportProgress {
    pub bytes: u64,
    pub total_bytes: u64,
}

/// The result of an export.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Exported {
    pub volume: VolumeId,
    pub system_identifier: u64,
    /// The export contains everything before this LSN.
    pub lsn: Lsn,
    pub databases: usize,
    pub forks: usize,
    pub prepared_transactions: usize,
    /// Bytes of relations whose pages were copied.
    pub bytes: u64,
    /// Relations with missing pages.
    pub incomplete: Vec<IncompleteRelation>,
}

/// A relation with pages that are empty in the copy, because no segment can build them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IncompleteRelation {
    pub fork: RelFork,
    /// `None` if the copy's catalogs do not contain it.
    pub name: Option<RelationName>,
    pub blocks: Vec<u32>,
    /// Why the first of them cannot be built.
    pub reason: String,
}

impl IncompleteRelation {
    fn missing_page(&self) -> ExportError {
        let name = self.name.as_ref().map(|name| name.relation.clone());
        ExportError::MissingPage {
            relation: name.unwrap_or_else(|| self.fork.to_string()),
            block: self.blocks.first().copied().unwrap_or_default(),
            reason: self.reason.clone(),
        }
    }
}

/// Why the export failed. Anything that was written has been removed.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Observe(#[from] ObserveError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error("could not read {fork} from block {first_block} on: {source}")]
    Pages {
        fork: RelFork,
        first_block: u32,
        source: PageError,
    },
    #[error(
        "could not read the log since the last checkpoint: {0}\nIf the nodes no longer keep it, run CHECKPOINT on the volume's server, then export again. If that does not help, start the nodes with a higher log_retention_bytes"
    )]
    NoCheckpoint(StateError),
    #[error(
        "a tablespace was created since the last checkpoint: run CHECKPOINT on the volume's server, or wait 15 seconds, then export again"
    )]
    NewTablespace,
    #[error(
        "a standby needs every page, but no storage node can build block {block} of {relation}: {reason}"
    )]
    MissingPage {
        relation: String,
        block: u32,
        reason: String,
    },
    #[error("a standby needs a place for the volume's tablespaces: name a directory with --tablespaces")]
    NoPlaceForTablespaces,
    #[error(transparent)]
    Directory(#[from] NewDirectoryError),
    #[error("{0}")]
    Content(Failure),
}

impl From<Failure> for ExportError {
    fn from(failure: Failure) -> ExportError {
        ExportError::Content(failure)
    }
}

/// Writes the data directory. `progress` is called after each request for pages.
///
/// # Errors
/// See [`ExportError`]. The export also fails if a compute takes the volume in the meantime.
pub async fn export_volume(
    config: &ClientConfig,
    request: &ExportRequest,
    progress: &dyn Fn(ExportProgress),
) -> Result<Exported, ExportError> {
    Ok(export(config, request, Extent::Whole, progress).await?.0)
}

/// The relations whose pages an export has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    Whole,
    /// The users' larger relations get [`placeholders`].
    Catalogs,
}

/// Also returns the forks that have a placeholder, each with its number of blocks.
pub(crate) async fn export(
    config: &ClientConfig,
    request: &ExportRequest,
    extent: Extent,
    progress: &dyn Fn(ExportProgress),
) -> Result<(Exported, Vec<(RelFork, u32)>), ExportError> {
    let (attachment, held) = read_point::hold(config, request).await?;
    let lsn = attachment.vdl;
    let place = tablespace_place(request)?;
    let mut directory = OrdinaryDirectory::begin(&request.pgdata)?;
    let layout = Layout::new(&request.pgdata, &attachment.facts);
    let tablespaces = Unfinished(Some(&layout));
    let (built, last_record_lsn) = build(&layout, &attachment, &place, &config.transport).await?;
    // The log comes before the pages, which take a long time: the nodes keep the pages at the read point, but trim their
    // log.
    let copy = async |forks: &[(RelFork, u32)]| {
        copy_pages(&layout, &attachment, forks, &config.transport, progress).await
    };
    let mut left_out = Vec::new();
    let copying = async {
        if extent == Extent::Catalogs {
            let classes = placeholders::class_catalogs(&layout, &built.paged_forks);
            copy(&classes).await?;
            let copied;
            (left_out, copied) = placeholders::place(&layout, &classes, &built.paged_forks)?;
            return copy(&copied).await;
        }
        copy(&built.paged_forks).await
    };
    let (control, (bytes, missing)) = match &request.standby {
        None => {
            let opening = Opening::behind(&built.control_file, &attachment.facts, lsn, last_record_lsn)?;
            write_wal(&layout, &attachment, &opening, &config.transport).await?;
            (opening.control, copying.await?)
        }
        Some(restore_command) => {
            if place == TablespacePlace::InPlace
                && !pgdata::read_directory(&layout.join("pg_tblspc"))?.is_empty()
            {
                return Err(ExportError::NoPlaceForTablespaces);
            }
            directory.follow(restore_command);
            standby::copy(&layout, &attachment, &built, config, copying).await?
        }
    };
    let incomplete = name_missing(&layout, missing);
    drop(held);
    if let (Some(relation), Some(_)) = (incomplete.first(), &request.standby) {
        return Err(relation.missing_page());
    }
    pgdata::make_readable(&layout, &control)?;
    if let (TablespacePlace::Below(tablespaces), Some((user, group))) = (&place, request.owner) {
        pgdata::give_away(tablespaces, user, group).map_err(NewDirectoryError::from)?;
    }
    directory.finish(&attachment.facts, &control, &request.auth, request.owner)?;
    tablespaces.finish();
    let exported = Exported {
        volume: attachment.volume,
        system_identifier: attachment.facts.system_identifier,
        lsn,
        databases: built.databases,
        forks: built.forks,
        prepared_transactions: built.prepared_transactions,
        bytes,
        incomplete,
    };
    Ok((exported, left_out))
}

fn tablespace_place(request: &ExportRequest) -> Result<TablespacePlace, ExportError> {
    let Some(tablespaces) = &request.tablespaces else {
        return Ok(TablespacePlace::InPlace);
    };
    std::fs::create_dir_all(tablespaces).map_err(Failure::file("create directory", tablespaces))?;
    if !pgdata::read_directory(tablespaces)?.is_empty() {
        return Err(NewDirectoryError::NotEmpty(tablespaces.clone()).into());
    }
    Ok(TablespacePlace::Below(tablespaces.clone()))
}

/// The directories to which the copy's tablespaces are linked. If the export fails, they are removed.
struct Unfinished<'a>(Option<&'a Layout>);

impl Unfinished<'_> {
    fn finish(mut self) {
        self.0 = None;
    }
}

impl Drop for Unfinished<'_> {
    /// Errors are ignored here, because the caller receives the original failure.
    fn drop(&mut self) {
        let links = self
            .0
            .and_then(|layout| pgdata::read_directory(&layout.join("pg_tblspc")).ok());
        for link in links.into_iter().flatten() {
            if let Ok(directory) = std::fs::read_link(link.path()) {
                let _ = pgdata::remove_tree(&directory);
            }
        }
    }
}

async fn build(
    layout: &Layout,
    attachment: &Attachment,
    place: &TablespacePlace,
    transport: &Transport,
) -> Result<(Built, Lsn), ExportError> {
    let mut image = compute_image(attachment, attachment.vdl, transport)?;
    let mut begun: Option<(Builder<'_>, Lsn)> = None;
    while let Some(event) = image.next().await? {
        match (event, &mut begun) {
            (ImageEvent::Begin { last_record_lsn }, _) => {
                pgdata::clear(layout, Keep::Nothing, OldFiles::Remove, attachment.volume)?;
                begun = Some((Builder::new(layout, place.clone(), Files::None), last_record_lsn));
            }
            (ImageEvent::Items(items), Some((builder, _))) => {
                for item in items {
                    builder.accept(item)?;
                }
            }
            (ImageEvent::Items(_), None) => {}
        }
    }
    let (builder, last_record_lsn) = begun.ok_or_else(|| Failure::new("the volume's image is empty"))?;
    Ok((builder.finish()?, last_record_lsn))
}

/// A run of blocks of one file.
#[derive(Clone, Copy, Debug)]
struct BlockRun {
    fork: RelFork,
    first_block: u32,
    blocks: u32,
}

impl BlockRun {
    /// Splits a fork into runs.
    fn of(&(fork, length): &(RelFork, u32)) -> impl Iterator<Item = BlockRun> {
        (0..length)
            .step_by(PAGES_PER_REQUEST as usize)
            .map(move |first_block| BlockRun {
                fork,
                first_block,
                blocks: PAGES_PER_REQUEST.min(length - first_block),
            })
    }

    fn bytes(&self) -> u64 {
        u64::from(self.blocks) * BLOCK_SIZE as u64
    }
}

/// A page that no segment can build.
#[derive(Debug)]
struct MissingPage {
    fork: RelFork,
    block: u32,
    reason: String,
}

/// Groups the missing pages by relation. Pages of free space maps and visibility maps are left out, because the server
/// rebuilds these maps. Without a page, such a map is less informative, but not wrong.
fn name_missing(layout: &Layout, missing: Vec<MissingPage>) -> Vec<IncompleteRelation> {
    let mut relations: BTreeMap<RelFork, IncompleteRelation> = BTreeMap::new();
    for page in missing
        .into_iter()
        .filter(|page| page.fork.fork == ForkNumber::Main)
    {
        let relation = relations.entry(page.fork).or_insert_with(|| IncompleteRelation {
            fork: page.fork,
            name: RelationName::find(layout, page.fork.rel),
            blocks: Vec::new(),
            reason: page.reason,
        });
        relation.blocks.push(page.block);
    }
    let mut relations: Vec<IncompleteRelation> = relations.into_values().collect();
    relations
        .iter_mut()
        .for_each(|relation| relation.blocks.sort_unstable());
    relations
}

async fn copy_pages(
    layout: &Layout,
    attachment: &Attachment,
    forks: &[(RelFork, u32)],
    transport: &Transport,
    progress: &dyn Fn(ExportProgress),
) -> Result<(u64, Vec<MissingPage>), ExportError> {
    let reader = PageReader::new(attachment.clone(), transport)?;
    let layout = Arc::new(layout.clone());
    let total_bytes = forks.iter().flat_map(BlockRun::of).map(|run| run.bytes()).sum();
    let mut bytes = 0;
    let mut missing = Vec::new();
    let mut copies = futures::stream::iter(forks.iter().flat_map(BlockRun::of))
        .map(|run| copy_run(&reader, attachment.vdl, Arc::clone(&layout), run))
        .buffer_unordered(REQUESTS_IN_FLIGHT);
    while let Some((run, pages)) = copies.try_next().await? {
        bytes += run.bytes();
        missing.extend(pages);
        progress(ExportProgress { bytes, total_bytes });
    }
    Ok((bytes, missing))
}

/// Copies a run of blocks and returns the pages that cannot be built.
async fn copy_run(
    reader: &PageReader,
    lsn: Lsn,
    layout: Arc<Layout>,
    run: BlockRun,
) -> Result<(BlockRun, Vec<MissingPage>), ExportError> {
    let blocks: Vec<u32> = (run.first_block..run.first_block + run.blocks).collect();
    let mut missing = Vec::new();
    let pages = match read_blocks(reader, lsn, run.fork, &blocks).await? {
        Ok(pages) => pages,
        // A single page that cannot be built is enough to fail the whole request.
        Err(_) => {
            let mut pages = Vec::new();
            for block in blocks {
                match read_blocks(reader, lsn, run.fork, &[block]).await? {
                    Ok(page) => pages.extend(page),
                    Err(reason) => {
                        pages.push(PageContent::Zeros);
                        missing.push(MissingPage {
                            fork: run.fork,
                            block,
                            reason,
                        });
                    }
                }
            }
            pages
        }
    };
    tokio::task::spawn_blocking(move || write_run(&layout, run, &pages))
        .await
        .unwrap_or_else(|error| {
            Err(Failure::new(format!(
                "the task that writes pages failed: {error}"
            )))
        })?;
    Ok((run, missing))
}

/// Returns the pages, or the reason why no segment can build one of them.
async fn read_blocks(
    reader: &PageReader,
    lsn: Lsn,
    fork: RelFork,
    blocks: &[u32],
) -> Result<Result<Vec<PageContent>, String>, ExportError> {
    let request = PageRequest {
        fork,
        blocks,
        lsn,
        not_modified_since: lsn,
        patience: PAGE_PATIENCE,
    };
    match reader.get_pages(request).await {
        Ok(pages) => Ok(Ok(pages.pages)),
        Err(PageError::CannotBeBuilt(reason)) => Ok(Err(reason)),
        Err(source) => Err(ExportError::Pages {
            fork,
            first_block: blocks.first().copied().unwrap_or_default(),
            source,
        }),
    }
}

/// Writes the pages. Pages of zeros stay holes.
fn write_run(layout: &Layout, run: BlockRun, pages: &[PageContent]) -> pgdata::Result<()> {
    let path = layout.relation_file(run.fork, run.first_block / BLOCKS_PER_FILE);
    let file = OpenOptions::new()
        .write(true)
        .open(&path)
        .map_err(Failure::file("open", &path))?;
    for (block, page) in (run.first_block % BLOCKS_PER_FILE..).zip(pages) {
        if let PageContent::Bytes(page) = page {
            file.write_all_at(page, u64::from(block) * BLOCK_SIZE as u64)
                .map_err(Failure::file("write", &path))?;
        }
    }
    Ok(())
}

/// Writes the log's last segment, followed by the checkpoint record that only this directory has.
async fn write_wal(
    layout: &Layout,
    attachment: &Attachment,
    opening: &Opening,
    transport: &Transport,
) -> Result<(), ExportError> {
    let end = attachment.vdl;
    let (_, start) = layout.wal_file(opening.record.start);
    if start < end {
        let mut wal = read_wal(attachment, start, end, transport)?;
        while let Some(chunk) = wal.next().await? {
            pgdata::write_wal(layout, chunk.lsn, &chunk.wal)?;
        }
    }
    let mut builder = WalBuilder::new(attachment.facts, end);
    builder
        .push(opening.record.start, opening.record.end, &opening.record.bytes)
        .map_err(|error| Failure::new(format!("the checkpoint does not follow the log: {error}")))?;
    pgdata::write_wal(layout, end, &builder.take())?;
    Ok(())
}
