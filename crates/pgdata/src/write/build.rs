//! Fills an empty PGDATA with a volume's content, except for the pages of relations.
//!
//! Relation forks become sparse files of the right length, so that `stat()`, collision checks and directory scans see
//! the truth. Their pages are fetched when they are read. Init forks are written completely, and unlogged relations are
//! reset from them, as `ResetUnloggedRelations` (reinit.c, 15.18) does after a crash.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};

use bytes::Bytes;
use types::{
    BLOCK_SIZE, ContentItem, DatabaseKey, ForkNumber, Lsn, RelFileNode, RelFork, SlruKind, VolumeId,
};
use wal::ControlFile;

use super::clear::{read_directory, remove_tree, set_aside_private_tablespaces, unlink_tablespace};
use super::private_tablespace;
use super::reconcile::{self, Tablespace};
use super::state_files::{Origin, origins_to_file, with_crc};
use crate::compute::{UnloggedFiles, is_marked, mark_tablespace, unlink_former_user};
use crate::failure::{Failure, Result};
use crate::layout::{BLOCKS_PER_FILE, Layout, SLRU_PAGES_PER_FILE};
use crate::parallel;

/// Where to put the files of tablespaces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TablespacePlace {
    /// At the locations that the cluster has recorded. Caches of this volume that are already there may be replaced.
    AsRecorded(VolumeId),
    /// In `pg_tblspc` itself, without links.
    InPlace,
    /// In a subdirectory of this directory, named after the tablespace's OID.
    Below(PathBuf),
    /// In directories of its own, because another compute may use the recorded locations on the same machine.
    Private,
}

/// The files that the directory already has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Files {
    /// Nothing.
    None,
    /// The files of relations as a crash has left them.
    OfACrash,
    /// The files of relations and of transaction state, as the volume has them. Their items are only counted.
    All,
    /// Files of relations, of which only the [`UnloggedFiles`] can be trusted.
    Unlogged,
}

/// Builds a directory from the items of a compute image, which may come in any order.
#[derive(Debug)]
pub struct Builder<'a> {
    layout: &'a Layout,
    place: TablespacePlace,
    files: Files,
    tablespaces: Vec<Tablespace>,
    databases: Vec<Database>,
    forks: Vec<(RelFork, u32)>,
    pages: Vec<(RelFork, u32, Bytes)>,
    /// The prepared transactions: id, start of the record, state.
    prepared: Vec<(u32, Lsn, Bytes)>,
    origins: Vec<Origin>,
    control_file: Option<Vec<u8>>,
}

/// A database's folder in a tablespace.
#[derive(Debug)]
struct Database {
    key: DatabaseKey,
    version_file: Bytes,
    relation_map: Bytes,
}

/// The result of a build.
#[derive(Debug)]
pub struct Built {
    pub forks: usize,
    pub databases: usize,
    pub prepared_transactions: usize,
    /// The number of unlogged relations that have been reset.
    pub reset_relations: usize,
    /// Forks whose pages come from the volume, with their lengths in blocks. This excludes unlogged relations, which
    /// have been reset, and init forks, which are complete.
    pub paged_forks: Vec<(RelFork, u32)>,
    /// For [`Files::OfACrash`]: how many blocks of each of these forks the directory already had.
    pub found_blocks: Vec<u32>,
    /// The volume's `pg_control`, which has not been written yet.
    pub control_file: Vec<u8>,
    /// The files of prepared transactions, each with the start of its record.
    two_phase_files: Vec<(Lsn, PathBuf)>,
}

impl Built {
    /// Removes the files of the transactions that a standby prepares by itself when it replays the log from `redo`.
    ///
    /// It would ignore a file that is newer than its checkpoint, and then skip the record because the file exists
    /// (`ProcessTwoPhaseBuffer`, `PrepareRedoAdd`, twophase.c, 17.12).
    ///
    /// # Errors
    /// If a file cannot be removed.
    pub fn leave_to_replay(&self, redo: Lsn) -> Result<()> {
        let mut replayed = self.two_phase_files.iter().filter(|(start, _)| *start >= redo);
        replayed.try_for_each(|(_, path)| remove_tree(path))
    }
}

impl<'a> Builder<'a> {
    pub fn new(layout: &'a Layout, place: TablespacePlace, files: Files) -> Builder<'a> {
        Builder {
            layout,
            place,
            files,
            tablespaces: Vec::new(),
            databases: Vec::new(),
            forks: Vec::new(),
            pages: Vec::new(),
            prepared: Vec::new(),
            origins: Vec::new(),
            control_file: None,
        }
    }

    /// Writes an item, or keeps it until the items that it depends on are there (a tablespace's link before its
    /// directories).
    pub fn accept(&mut self, item: ContentItem) -> Result<()> {
        match item {
            ContentItem::RelationSize { fork, blocks } => self.forks.push((fork, blocks)),
            ContentItem::Database {
                database,
                version_file,
                relation_map,
            } => self.databases.push(Database {
                key: database,
                version_file,
                relation_map,
            }),
            ContentItem::ControlFile(control_file) => self.control_file = Some(control_file.into()),
            ContentItem::Tablespace { spc, location } => self.tablespaces.push(Tablespace { spc, location }),
            // Files are written even into a directory that keeps its own: timeline histories are in pg_wal, which is
            // always emptied.
            ContentItem::File { path, content } => {
                write_file(&self.layout.join(inner_path(&path)?), &content)?
            }
            _ if self.files == Files::All => {}
            ContentItem::RelationPages {
                fork,
                first_block,
                pages,
            } => self.pages.push((fork, first_block, pages)),
            ContentItem::SlruPages {
                kind,
                first_page,
                pages,
            } => write_slru_pages(self.layout, kind, first_page, &pages)?,
            ContentItem::PreparedTransaction {
                xid, start, state, ..
            } => self.prepared.push((xid, start, state)),
            ContentItem::ReplicationOrigin {
                origin, remote_lsn, ..
            } => self.origins.push(Origin {
                number: u16::try_from(origin).map_err(|_| malformed("replication origin"))?,
                remote_lsn: remote_lsn.0,
            }),
            // The compute gets its WAL, including page headers, from the Wal service.
            ContentItem::WalPrefix { .. } => {}
        }
        Ok(())
    }

    /// Builds what depends on other items.
    pub fn finish(mut self) -> Result<Built> {
        let control_file = self.control_file.take().ok_or_else(|| {
            Failure::new("the storage nodes' image of the volume has no pg_control").hint("This is a defect.")
        })?;
        let two_phase_files = self.write_prepared_transactions(&control_file)?;
        let unlogged: HashSet<RelFileNode> = self
            .forks
            .iter()
            .filter(|(fork, _)| fork.fork == ForkNumber::Init)
            .map(|(fork, _)| fork.rel)
            .collect();
        let is_paged = |fork: &RelFork| fork.fork != ForkNumber::Init && !unlogged.contains(&fork.rel);
        let mut paged_forks = self.forks.clone();
        paged_forks.retain(|(fork, _)| is_paged(fork));
        let mut found_blocks = Vec::new();
        let mut reset = unlogged.clone();
        match self.files {
            Files::All => {
                reset.clear();
                self.mark_locations()?;
            }
            Files::None => self.make_files(&unlogged)?,
            Files::OfACrash | Files::Unlogged => {
                self.reconcile_tablespaces()?;
                if self.files == Files::Unlogged
                    && UnloggedFiles::load(self.layout).is_some_and(|files| files.are_complete(self.layout))
                {
                    reset.clear();
                }
                found_blocks = self.reconcile_files(&unlogged, &reset, &paged_forks)?;
            }
        }
        Ok(Built {
            reset_relations: reset.len(),
            forks: self.forks.len(),
            paged_forks,
            found_blocks,
            databases: self.databases.len(),
            prepared_transactions: read_directory(&self.layout.join("pg_twophase"))?.len(),
            control_file,
            two_phase_files,
        })
    }

    fn write_prepared_transactions(&self, control_file: &[u8]) -> Result<Vec<(Lsn, PathBuf)>> {
        let mut files = Vec::new();
        if self.prepared.is_empty() {
            return Ok(files);
        }
        let control = ControlFile::parse(control_file).map_err(|_| malformed("pg_control"))?;
        for (xid, start, state) in &self.prepared {
            let name = (self.layout.version.two_phase_file)(*xid, control.checkpoint().next_full_xid);
            let path = self.layout.join("pg_twophase").join(name);
            write_file(&path, &with_crc(state.to_vec()))?;
            files.push((*start, path));
        }
        Ok(files)
    }

    fn mark_locations(&self) -> Result<()> {
        let TablespacePlace::AsRecorded(volume) = &self.place else {
            return Ok(());
        };
        let mut locations = self.tablespaces.iter().filter_map(recorded_location);
        locations.try_for_each(|location| {
            let folder = location.join(self.layout.version_directory());
            mark_tablespace(&self.layout.join(""), &location, &folder, *volume)
        })
    }

    fn make_files(&self, unlogged: &HashSet<RelFileNode>) -> Result<()> {
        for tablespace in &self.tablespaces {
            remove_private_leftovers(self.layout, &self.place, tablespace);
            make_tablespace(self.layout, &self.place, tablespace)?;
        }
        for database in &self.databases {
            make_database(self.layout, database)?;
        }
        parallel::for_each(&self.forks, |(fork, blocks)| {
            match fork.fork == ForkNumber::Init || !unlogged.contains(&fork.rel) {
                true => make_fork(self.layout, *fork, *blocks),
                false => Ok(()),
            }
        })?;
        self.write_small_files(unlogged)
    }

    fn reconcile_tablespaces(&self) -> Result<()> {
        for tablespace in &self.tablespaces {
            keep_tablespace(self.layout, &self.place, tablespace)?;
        }
        if let TablespacePlace::AsRecorded(id) = &self.place {
            reconcile::remove_tablespaces(self.layout, &self.tablespaces, *id)?;
        }
        set_aside_private_tablespaces(self.layout)
    }

    /// Brings the files of the last run in line with the volume. Returns how many blocks of each of `paged_forks` there
    /// were.
    fn reconcile_files(
        &self,
        unlogged: &HashSet<RelFileNode>,
        reset: &HashSet<RelFileNode>,
        paged_forks: &[(RelFork, u32)],
    ) -> Result<Vec<u32>> {
        let volume = reconcile::Volume {
            databases: self.databases.iter().map(|database| database.key).collect(),
            forks: &self.forks,
            unlogged,
        };
        if self.files == Files::Unlogged {
            reconcile::remove_all_but(self.layout, &volume, &self.tablespaces, &(unlogged - reset))?;
        } else {
            reconcile::remove_others(self.layout, &volume, &self.tablespaces)?;
        }
        for database in &self.databases {
            make_database(self.layout, database)?;
        }
        let found = reconcile::set_lengths(self.layout, paged_forks)?;
        for (fork, blocks) in self
            .forks
            .iter()
            .filter(|(fork, _)| fork.fork == ForkNumber::Init)
        {
            make_fork(self.layout, *fork, *blocks)?;
        }
        self.write_small_files(reset)?;
        Ok(found)
    }

    /// Writes the files that depend on other files.
    fn write_small_files(&self, unlogged: &HashSet<RelFileNode>) -> Result<()> {
        for (fork, first_block, pages) in &self.pages {
            write_pages(self.layout, *fork, *first_block, pages)?;
        }
        for rel in unlogged {
            reset_unlogged(self.layout, *rel)?;
        }
        let path = self.layout.join("pg_logical/replorigin_checkpoint");
        write_file(&path, &origins_to_file(&self.origins))
    }
}

fn malformed(what: &str) -> Failure {
    Failure::new(format!(
        "the storage nodes' image of the volume has a malformed {what}"
    ))
    .hint("Install versions of the extension and the storage nodes that are compatible with each other.")
}

/// Checks that a path stays inside PGDATA.
fn inner_path(path: &str) -> Result<&Path> {
    let path = Path::new(path);
    let plain = path.components().all(|part| matches!(part, Component::Normal(_)));
    if plain {
        Ok(path)
    } else {
        Err(malformed("file path"))
    }
}

fn write_file(path: &Path, content: &[u8]) -> Result<()> {
    fs::write(path, content).map_err(Failure::file("write", path))
}

fn write_slru_pages(layout: &Layout, kind: SlruKind, mut page: u32, mut rest: &[u8]) -> Result<()> {
    if !rest.len().is_multiple_of(BLOCK_SIZE) {
        return Err(malformed("transaction log page"));
    }
    while !rest.is_empty() {
        let (path, in_file) = layout.slru_file(kind, page);
        let room = (SLRU_PAGES_PER_FILE - in_file) as usize * BLOCK_SIZE;
        let (now, later) = rest.split_at(rest.len().min(room));
        if path.is_symlink() {
            remove_tree(&path)?; // a placeholder of the last run
        }
        let file = open_for_writing(&path)?;
        file.write_all_at(now, u64::from(in_file) * BLOCK_SIZE as u64)
            .map_err(Failure::file("write", &path))?;
        page += SLRU_PAGES_PER_FILE - in_file;
        rest = later;
    }
    Ok(())
}

/// Makes sure that a starting server can read the pages of transaction state that it needs, even if no record has
/// created them yet.
pub fn make_readable(layout: &Layout, control: &ControlFile) -> Result<()> {
    const XIDS_PER_PAGE: u32 = 8192 * 4;
    const OFFSETS_PER_PAGE: u32 = 8192 / 4;
    const MEMBERS_PER_PAGE: u32 = 8192 / 20 * 4;
    let checkpoint = control.checkpoint();
    ensure_slru_page(
        layout,
        SlruKind::Clog,
        (checkpoint.next_full_xid & 0xFFFF_FFFF) as u32 / XIDS_PER_PAGE,
    )?;
    ensure_slru_page(
        layout,
        SlruKind::MultiXactOffset,
        checkpoint.next_multi / OFFSETS_PER_PAGE,
    )?;
    ensure_slru_page(
        layout,
        SlruKind::MultiXactMember,
        checkpoint.next_multi_offset / MEMBERS_PER_PAGE,
    )
}

/// Makes sure that an SLRU page can be read. A page that no record has created yet is all zeros.
fn ensure_slru_page(layout: &Layout, kind: SlruKind, page: u32) -> Result<()> {
    let (path, in_file) = layout.slru_file(kind, page);
    let file = open_for_writing(&path)?;
    let wanted = u64::from(in_file + 1) * BLOCK_SIZE as u64;
    let length = file.metadata().map_err(Failure::file("look at", &path))?.len();
    if length < wanted {
        file.set_len(wanted).map_err(Failure::file("extend", &path))?;
    }
    Ok(())
}

fn open_for_writing(path: &Path) -> Result<File> {
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .map_err(Failure::file("open", path))
}

/// Creates the directory or link in `pg_tblspc`, and this version's directory in it (`create_tablespace_directories`).
fn make_tablespace(layout: &Layout, place: &TablespacePlace, tablespace: &Tablespace) -> Result<()> {
    let link = layout.join(format!("pg_tblspc/{}", tablespace.spc));
    if let (TablespacePlace::Private, Some(recorded)) = (place, recorded_location(tablespace)) {
        super::recorded_locations::note(layout, tablespace.spc, &recorded)?;
    }
    let location = match place {
        TablespacePlace::InPlace => None,
        TablespacePlace::Below(directory) => Some(directory.join(tablespace.spc.to_string())),
        TablespacePlace::Private => Some(private_tablespace::choose_location(
            layout,
            tablespace.spc,
            recorded_location(tablespace),
        )),
        TablespacePlace::AsRecorded(_) => recorded_location(tablespace),
    };
    let version_directory = link.join(layout.version_directory());
    if let Some(location) = &location {
        fs::create_dir_all(layout.join("pg_tblspc").join(location)).map_err(|error| {
            Failure::new(format!(
                "could not create the directory \"{}\" of tablespace {}: {error}",
                location.display(),
                tablespace.spc
            ))
            .hint("Create it, empty and owned by the user that runs the server, then start again.")
        })?;
        if let TablespacePlace::AsRecorded(volume) = place {
            unlink_former_user(location, tablespace.spc, *volume)?;
            empty_location(location, &location.join(layout.version_directory()), *volume)?;
        }
        std::os::unix::fs::symlink(location, &link).map_err(Failure::file("create link", &link))?;
    } else {
        fs::create_dir_all(&link).map_err(Failure::file("create directory", &link))?;
    }
    fs::create_dir_all(&version_directory).map_err(Failure::file("create directory", &version_directory))?;
    match (place, location) {
        (TablespacePlace::AsRecorded(volume), Some(location)) => {
            mark_tablespace(&layout.join(""), &location, &version_directory, *volume)
        }
        _ => Ok(()),
    }
}

/// Creates a tablespace that is private to this data directory, or leaves it as it is. `location` is the recorded one.
///
/// # Errors
/// If a directory or the link cannot be created.
pub fn make_private_tablespace(layout: &Layout, spc: u32, location: Bytes) -> Result<()> {
    let link = layout.join(format!("pg_tblspc/{spc}"));
    if link.join(layout.version_directory()).is_dir() {
        return Ok(());
    }
    unlink_tablespace(layout, &link)?;
    make_tablespace(layout, &TablespacePlace::Private, &Tablespace { spc, location })
}

/// Leaves a tablespace as it is if it is where it should be, and creates it again otherwise. A replica's files move there.
fn keep_tablespace(layout: &Layout, place: &TablespacePlace, tablespace: &Tablespace) -> Result<()> {
    let link = layout.join(format!("pg_tblspc/{}", tablespace.spc));
    let is_there = match recorded_location(tablespace) {
        Some(location) => fs::read_link(&link).is_ok_and(|leads_to| leads_to == location),
        None => !link.is_symlink() && link.is_dir(),
    };
    if is_there && link.join(layout.version_directory()).is_dir() {
        return Ok(());
    }
    let private = private_tablespace::location_of(layout, &link);
    remove_tree(&link)?;
    make_tablespace(layout, place, tablespace)?;
    if let Some(private) = private {
        move_files(layout, &private, place, tablespace)?;
    }
    remove_private_leftovers(layout, place, tablespace);
    Ok(())
}

/// Removes what a writer's directory has left in a tablespace's location when it was a replica's.
fn remove_private_leftovers(layout: &Layout, place: &TablespacePlace, tablespace: &Tablespace) {
    if let (TablespacePlace::AsRecorded(_), Some(location)) = (place, recorded_location(tablespace)) {
        private_tablespace::remove_leftovers(layout, tablespace.spc, &location);
    }
}

/// Moves the files in the location `from` into a new, empty tablespace. It stays empty if it is on another mount.
fn move_files(layout: &Layout, from: &Path, place: &TablespacePlace, tablespace: &Tablespace) -> Result<()> {
    let link = layout.join(format!("pg_tblspc/{}", tablespace.spc));
    let [from, to] = [from, &link].map(|location| location.join(layout.version_directory()));
    if !from.is_dir() {
        return Ok(());
    }
    let mark = |directory: &Path| match (place, recorded_location(tablespace)) {
        (TablespacePlace::AsRecorded(volume), Some(location)) => {
            mark_tablespace(&layout.join(""), &location, directory, *volume)
        }
        _ => Ok(()),
    };
    // The mark comes first: after a crash, files without it would count as another cluster's.
    mark(&from)?;
    match fs::rename(&from, &to) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => mark(&to),
        other => other.map_err(Failure::file("move", &from)),
    }
}

/// Returns the tablespace's location, or `None` if it is in PGDATA.
fn recorded_location(tablespace: &Tablespace) -> Option<PathBuf> {
    let path = &tablespace.location;
    (!path.is_empty()).then(|| PathBuf::from(OsStr::from_bytes(path)))
}

/// Removes what another compute of this volume has left in a tablespace's location, which is a cache like everything
/// here. Fails if there is anything else, because it may be another cluster's data.
fn empty_location(location: &Path, version_directory: &Path, volume: VolumeId) -> Result<()> {
    check_location(location, version_directory, volume)?;
    remove_tree(version_directory)
}

pub(super) fn check_location(location: &Path, version_directory: &Path, volume: VolumeId) -> Result<()> {
    let is_used = version_directory
        .read_dir()
        .is_ok_and(|mut entries| entries.next().is_some());
    if is_used && !is_marked(location, version_directory, volume) {
        return Err(
            Failure::new(format!("\"{}\" holds files that are not this volume's", version_directory.display()))
                .detail("Another cluster may use the same location for a tablespace.")
                .hint("Move that cluster's files away. If an earlier compute of this volume left the files there, remove them."),
        );
    }
    Ok(())
}

fn make_database(layout: &Layout, database: &Database) -> Result<()> {
    let directory = layout.database(database.key);
    fs::create_dir_all(&directory).map_err(Failure::file("create directory", &directory))?;
    if !database.version_file.is_empty() {
        write_file(&directory.join("PG_VERSION"), &database.version_file)?;
    }
    if !database.relation_map.is_empty() {
        write_file(&directory.join("pg_filenode.map"), &database.relation_map)?;
    }
    Ok(())
}

/// Creates sparse files of the fork's length: full ones of 1 GB, then the rest. (md.c has an empty file after a full
/// one only if it has opened it, and does not need one.)
fn make_fork(layout: &Layout, fork: RelFork, blocks: u32) -> Result<()> {
    let mut segment = 0;
    let mut rest = blocks;
    loop {
        let here = rest.min(BLOCKS_PER_FILE);
        let path = layout.relation_file(fork, segment);
        let file = match File::create(&path) {
            // The image does not list this directory, because its database is being dropped or created.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                if let Some(parent) = path.parent() {
                    fs::create_dir_all(parent).map_err(Failure::file("create directory", parent))?;
                }
                File::create(&path)
            }
            other => other,
        }
        .map_err(Failure::file("create", &path))?;
        file.set_len(u64::from(here) * BLOCK_SIZE as u64)
            .map_err(Failure::file("extend", &path))?;
        rest -= here;
        segment += 1;
        if rest == 0 {
            return Ok(());
        }
    }
}

fn write_pages(layout: &Layout, fork: RelFork, first_block: u32, pages: &[u8]) -> Result<()> {
    let (pages, rest) = pages.as_chunks::<BLOCK_SIZE>();
    if !rest.is_empty() {
        return Err(malformed("relation page"));
    }
    for (block, page) in (first_block..).zip(pages) {
        let path = layout.relation_file(fork, block / BLOCKS_PER_FILE);
        let offset = u64::from(block % BLOCKS_PER_FILE) * BLOCK_SIZE as u64;
        open_for_writing(&path)?
            .write_all_at(page, offset)
            .map_err(Failure::file("write", &path))?;
    }
    Ok(())
}

fn reset_unlogged(layout: &Layout, rel: RelFileNode) -> Result<()> {
    let init = layout.relation_file(
        RelFork {
            rel,
            fork: ForkNumber::Init,
        },
        0,
    );
    let main = layout.relation_file(
        RelFork {
            rel,
            fork: ForkNumber::Main,
        },
        0,
    );
    fs::copy(&init, &main).map_err(Failure::file("reset unlogged relation", &main))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Keep, OldFiles, clear, make_directories};

    fn fork(rel: u32, fork: ForkNumber) -> RelFork {
        let rel = RelFileNode {
            spc: 1663,
            db: 5,
            rel,
        };
        RelFork { rel, fork }
    }

    fn size(rel: u32, number: ForkNumber, blocks: u32) -> ContentItem {
        ContentItem::RelationSize {
            fork: fork(rel, number),
            blocks,
        }
    }

    fn control_file() -> ContentItem {
        ContentItem::ControlFile(vec![0; BLOCK_SIZE].into())
    }

    fn tablespace(location: &Path) -> ContentItem {
        ContentItem::Tablespace {
            spc: 16400,
            location: location.as_os_str().as_bytes().to_vec().into(),
        }
    }

    #[test]
    fn an_image_becomes_a_directory_with_lengths_and_reset_unlogged_relations() {
        let pgdata = tempfile::tempdir().unwrap();
        let layout = Layout::of_tests(pgdata.path());
        make_directories(&layout).unwrap();
        let place = TablespacePlace::AsRecorded(VolumeId::random());
        let mut builder = Builder::new(&layout, place, Files::None);
        builder
            .accept(size(16384, ForkNumber::Main, BLOCKS_PER_FILE + 3))
            .unwrap();
        builder.accept(size(16390, ForkNumber::Init, 1)).unwrap();
        builder.accept(size(16390, ForkNumber::Main, 9)).unwrap();
        builder
            .accept(ContentItem::RelationPages {
                fork: fork(16390, ForkNumber::Init),
                first_block: 0,
                pages: vec![7; BLOCK_SIZE].into(),
            })
            .unwrap();
        builder
            .accept(ContentItem::SlruPages {
                kind: SlruKind::Clog,
                first_page: 31,
                pages: vec![1; 2 * BLOCK_SIZE].into(),
            })
            .unwrap();
        builder.accept(control_file()).unwrap();
        builder.finish().unwrap();
        let length = |path: &str| fs::metadata(layout.join(path)).unwrap().len();
        assert_eq!(length("base/5/16384"), 1 << 30);
        assert_eq!(length("base/5/16384.1"), 3 * BLOCK_SIZE as u64);
        assert_eq!(
            fs::read(layout.join("base/5/16390")).unwrap(),
            vec![7; BLOCK_SIZE]
        );
        assert_eq!(length("pg_xact/0000"), 32 * BLOCK_SIZE as u64);
        assert_eq!(length("pg_xact/0001"), BLOCK_SIZE as u64);
    }

    #[test]
    fn many_forks_in_many_folders_get_their_lengths() {
        let pgdata = tempfile::tempdir().unwrap();
        let layout = Layout::of_tests(pgdata.path());
        make_directories(&layout).unwrap();
        let place = TablespacePlace::AsRecorded(VolumeId::random());
        let mut builder = Builder::new(&layout, place, Files::None);
        let forks = || (0..1000_u32).map(|number| (number % 7 + 5, 16384 + number, number % 3));
        for (db, rel, blocks) in forks() {
            let mut fork = fork(rel, ForkNumber::Main);
            fork.rel.db = db;
            builder
                .accept(ContentItem::RelationSize { fork, blocks })
                .unwrap();
        }
        builder.accept(control_file()).unwrap();
        assert_eq!(builder.finish().unwrap().forks, 1000);
        for (db, rel, blocks) in forks() {
            let file = fs::metadata(layout.join(format!("base/{db}/{rel}"))).unwrap();
            assert_eq!(file.len(), u64::from(blocks) * BLOCK_SIZE as u64, "{db}/{rel}");
        }
    }

    #[test]
    fn a_tablespace_is_linked_to_a_location_that_is_not_utf_8() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::of_tests(&root.path().join("pgdata"));
        make_directories(&layout).unwrap();
        let location = root.path().join(OsStr::from_bytes(b"sch\xF6n")); // LATIN1
        let place = TablespacePlace::AsRecorded(VolumeId::random());
        let mut builder = Builder::new(&layout, place, Files::None);
        builder.accept(tablespace(&location)).unwrap();
        builder.accept(control_file()).unwrap();
        builder.finish().unwrap();
        assert_eq!(fs::read_link(layout.join("pg_tblspc/16400")).unwrap(), location);
        assert!(location.join(layout.version_directory()).is_dir());
    }

    #[test]
    fn a_private_tablespace_is_in_the_data_directory() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::of_tests(&root.path().join("pgdata"));
        make_directories(&layout).unwrap();
        let location = root.path().join("ts");
        let mut builder = Builder::new(&layout, TablespacePlace::Private, Files::None);
        builder.accept(tablespace(&location)).unwrap();
        builder.accept(control_file()).unwrap();
        builder.finish().unwrap();
        make_private_tablespace(&layout, 16400, Bytes::new()).unwrap();
        make_private_tablespace(&layout, 16500, Bytes::new()).unwrap();
        for spc in ["16400", "16500"] {
            let link = layout.join("pg_tblspc").join(spc);
            assert!(link.is_symlink() && link.join(layout.version_directory()).is_dir());
        }
        assert!(!location.exists());
        clear(&layout, Keep::Nothing, OldFiles::Remove, VolumeId::random()).unwrap();
        assert!(!layout.join("pg_quorum/tablespaces").exists());
    }

    /// Builds a directory with one tablespace, and one page in it. Returns the path of that page's file.
    fn build_with_tablespace(
        layout: &Layout,
        location: &Path,
        place: TablespacePlace,
        files: Files,
    ) -> PathBuf {
        let mut fork = fork(16384, ForkNumber::Main);
        fork.rel.spc = 16400;
        make_directories(layout).unwrap();
        let mut builder = Builder::new(layout, place, files);
        builder.accept(tablespace(location)).unwrap();
        builder
            .accept(ContentItem::RelationSize { fork, blocks: 1 })
            .unwrap();
        builder.accept(control_file()).unwrap();
        builder.finish().unwrap();
        layout.relation_file(fork, 0)
    }

    /// A mount that no temporary directory is on.
    fn on_another_mount() -> tempfile::TempDir {
        tempfile::tempdir_in("/dev/shm").unwrap()
    }

    #[test]
    fn a_takeover_moves_a_private_tablespace_to_its_location_unless_that_has_come_to_another_mount() {
        for (root, exists_early, is_kept) in [
            (tempfile::tempdir().unwrap(), true, true),
            (tempfile::tempdir().unwrap(), false, true),
            (on_another_mount(), true, true),
            (on_another_mount(), false, false),
        ] {
            let (pgdata, volume) = (tempfile::tempdir().unwrap(), VolumeId::random());
            let (layout, location) = (Layout::of_tests(pgdata.path()), root.path().join("ts"));
            if exists_early {
                fs::create_dir(&location).unwrap();
            }
            let file = build_with_tablespace(&layout, &location, TablespacePlace::Private, Files::None);
            let private = fs::canonicalize(layout.join("pg_tblspc/16400")).unwrap();
            fs::write(&file, [7; BLOCK_SIZE]).unwrap();
            clear(&layout, Keep::Pages, OldFiles::SetAside, volume).unwrap();
            build_with_tablespace(
                &layout,
                &location,
                TablespacePlace::AsRecorded(volume),
                Files::OfACrash,
            );
            assert_eq!(fs::read_link(layout.join("pg_tblspc/16400")).unwrap(), location);
            assert_eq!(
                fs::read(&file).unwrap(),
                [if is_kept { 7 } else { 0 }; BLOCK_SIZE]
            );
            assert!(is_marked(
                &location,
                &location.join(layout.version_directory()),
                volume
            ));
            assert!(!private.exists());
        }
    }

    #[test]
    fn a_replica_removes_its_own_files_in_a_location_but_a_copy_of_its_directory_does_not() {
        let (root, location) = (tempfile::tempdir().unwrap(), on_another_mount());
        let [original, copy] = ["original", "copy"].map(|name| Layout::of_tests(&root.path().join(name)));
        let file = build_with_tablespace(&original, location.path(), TablespacePlace::Private, Files::None);
        make_directories(&copy).unwrap();
        let target = fs::read_link(original.join("pg_tblspc/16400")).unwrap();
        std::os::unix::fs::symlink(target, copy.join("pg_tblspc/16400")).unwrap();
        crate::unlink_tablespaces(&copy).unwrap();
        assert!(file.exists());
        // A takeover was killed after it had removed the link.
        fs::remove_file(original.join("pg_tblspc/16400")).unwrap();
        build_with_tablespace(&original, location.path(), TablespacePlace::Private, Files::None);
        assert_eq!(read_directory(location.path()).unwrap().len(), 1);
        crate::unlink_tablespaces(&original).unwrap();
        assert_eq!(read_directory(location.path()).unwrap().len(), 0);
    }

    /// The volume's tablespace was dropped. Another cluster now uses its location, with a directory of the same name.
    #[test]
    fn a_location_that_another_cluster_uses_is_left_alone() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::of_tests(&root.path().join("pgdata"));
        make_directories(&layout).unwrap();
        let location = root.path().join("ts");
        let volume = VolumeId::random();
        let build = || {
            let mut builder = Builder::new(&layout, TablespacePlace::AsRecorded(volume), Files::None);
            builder.accept(tablespace(&location)).unwrap();
            builder.accept(control_file()).unwrap();
            builder.finish()
        };
        let file = location.join(layout.version_directory()).join("5/16384");
        let fill = || {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(&file, "x").unwrap();
        };
        let clear_all = || clear(&layout, Keep::Nothing, OldFiles::Remove, volume).unwrap();
        build().unwrap();
        fill();
        clear_all();
        assert!(!file.exists(), "the volume's own cache stays");
        build().unwrap();
        fs::remove_dir_all(location.join(layout.version_directory())).unwrap();
        fill();
        clear_all();
        assert!(file.exists() && !layout.join("pg_tblspc/16400").is_symlink());
        let said = build().unwrap_err().to_string();
        assert!(said.contains("holds files that are not this volume's"), "{said}");
        assert!(file.exists());
    }

    #[test]
    fn a_path_that_leaves_the_directory_is_refused() {
        for path in ["/etc/passwd", "../x", "a/../../x"] {
            assert!(inner_path(path).is_err(), "{path}");
        }
        assert!(inner_path("pg_wal/00000002.history").is_ok());
    }
}
