//! The kinds of records: the high four bits of `xl_info`, by resource manager, with the names that `pg_waldump` prints
//! (`rm_identify`). The kinds here are those of every version. Each version adds its own to make its [`KindTable`].

use super::INFO_KIND_MASK;
use crate::Rmgr;

/// Defines a module of constants for each resource manager, and the list `KINDS`.
macro_rules! kinds {
    ($($(#[$doc:meta])* $rmgr:ident $module:ident {
        $($name:ident = $value:literal $text:literal,)* $(| $($flag:ident = $bits:literal),*)?
    })*) => {
        $($(#[$doc])* #[allow(dead_code)] // the table is whole, whatever redo needs of it
        pub(crate) mod $module {
            $(pub(crate) const $name: u8 = $value;)*
            $($(pub(crate) const $flag: u8 = $bits;)*)?
        })*

        const KINDS: &[($crate::Rmgr, u8, &str)] = &[$($(($crate::Rmgr::$rmgr, $value, $text),)*)*];
    };
}
pub(crate) use kinds;

/// The names of all kinds of one major version. A kind that is not in the table is unknown.
pub(crate) struct KindTable([[Option<&'static str>; 16]; Rmgr::ALL.len()]);

impl KindTable {
    /// The kinds that all versions have.
    pub(crate) const SHARED: KindTable = KindTable([[None; 16]; Rmgr::ALL.len()]).with(KINDS);

    pub(crate) const fn with(mut self, mut kinds: &[(Rmgr, u8, &'static str)]) -> KindTable {
        while let [(rmgr, kind, name), rest @ ..] = kinds {
            let place = &mut self.0[*rmgr as usize][*kind as usize >> 4];
            assert!(place.is_none(), "two kinds have the same number");
            *place = Some(*name);
            kinds = rest;
        }
        self
    }

    #[inline]
    pub(crate) fn name(&self, rmgr: Rmgr, info: u8) -> Option<&'static str> {
        let kind = match rmgr {
            Rmgr::Transaction => info & transaction::OPERATION_MASK,
            _ => info & INFO_KIND_MASK,
        };
        self.0[rmgr as usize][usize::from(kind >> 4)]
    }
}

kinds! {
    /// `catalog/pg_control.h`.
    Xlog xlog {
        CHECKPOINT_SHUTDOWN = 0x00 "CHECKPOINT_SHUTDOWN",
        CHECKPOINT_ONLINE = 0x10 "CHECKPOINT_ONLINE",
        NOOP = 0x20 "NOOP",
        NEXTOID = 0x30 "NEXTOID",
        SWITCH = 0x40 "SWITCH",
        BACKUP_END = 0x50 "BACKUP_END",
        PARAMETER_CHANGE = 0x60 "PARAMETER_CHANGE",
        RESTORE_POINT = 0x70 "RESTORE_POINT",
        FPW_CHANGE = 0x80 "FPW_CHANGE",
        END_OF_RECOVERY = 0x90 "END_OF_RECOVERY",
        FPI_FOR_HINT = 0xA0 "FPI_FOR_HINT",
        FPI = 0xB0 "FPI",
        OVERWRITE_CONTRECORD = 0xD0 "OVERWRITE_CONTRECORD",
    }
    /// `access/xact.h`.
    Transaction transaction {
        COMMIT = 0x00 "COMMIT",
        PREPARE = 0x10 "PREPARE",
        ABORT = 0x20 "ABORT",
        COMMIT_PREPARED = 0x30 "COMMIT_PREPARED",
        ABORT_PREPARED = 0x40 "ABORT_PREPARED",
        ASSIGNMENT = 0x50 "ASSIGNMENT",
        INVALIDATION = 0x60 "INVALIDATION",
        | OPERATION_MASK = 0x70, HAS_INFO = 0x80
    }
    /// `catalog/storage_xlog.h`.
    Storage storage {
        CREATE = 0x10 "CREATE",
        TRUNCATE = 0x20 "TRUNCATE",
    }
    /// `access/clog.h`.
    Clog clog {
        ZEROPAGE = 0x00 "ZEROPAGE",
        TRUNCATE = 0x10 "TRUNCATE",
    }
    /// `access/commit_ts.h`.
    CommitTs commit_ts {
        ZEROPAGE = 0x00 "ZEROPAGE",
        TRUNCATE = 0x10 "TRUNCATE",
    }
    /// `commands/dbcommands_xlog.h`.
    Database database {
        CREATE_FILE_COPY = 0x00 "CREATE_FILE_COPY",
        CREATE_WAL_LOG = 0x10 "CREATE_WAL_LOG",
        DROP = 0x20 "DROP",
    }
    /// `commands/tablespace.h`.
    Tablespace tablespace {
        CREATE = 0x00 "CREATE",
        DROP = 0x10 "DROP",
    }
    /// `access/multixact.h`.
    MultiXact multixact {
        ZERO_OFF_PAGE = 0x00 "ZERO_OFF_PAGE",
        ZERO_MEM_PAGE = 0x10 "ZERO_MEM_PAGE",
        CREATE_ID = 0x20 "CREATE_ID",
        TRUNCATE_ID = 0x30 "TRUNCATE_ID",
    }
    /// `utils/relmapper.h`.
    RelMap relmap {
        UPDATE = 0x00 "UPDATE",
    }
    /// `storage/standbydefs.h`.
    Standby standby {
        LOCK = 0x00 "LOCK",
        RUNNING_XACTS = 0x10 "RUNNING_XACTS",
        INVALIDATIONS = 0x20 "INVALIDATIONS",
    }
    /// `access/heapam_xlog.h`.
    Heap2 heap2 {
        REWRITE = 0x00 "REWRITE",
        VISIBLE = 0x40 "VISIBLE",
        MULTI_INSERT = 0x50 "MULTI_INSERT",
        MULTI_INSERT_INIT = 0xD0 "MULTI_INSERT+INIT",
        LOCK_UPDATED = 0x60 "LOCK_UPDATED",
        NEW_CID = 0x70 "NEW_CID",
        | OPERATION_MASK = 0x70, INIT_PAGE = 0x80
    }
    /// `access/heapam_xlog.h`.
    Heap heap {
        INSERT = 0x00 "INSERT",
        INSERT_INIT = 0x80 "INSERT+INIT",
        DELETE = 0x10 "DELETE",
        UPDATE = 0x20 "UPDATE",
        UPDATE_INIT = 0xA0 "UPDATE+INIT",
        TRUNCATE = 0x30 "TRUNCATE",
        HOT_UPDATE = 0x40 "HOT_UPDATE",
        HOT_UPDATE_INIT = 0xC0 "HOT_UPDATE+INIT",
        HEAP_CONFIRM = 0x50 "HEAP_CONFIRM",
        LOCK = 0x60 "LOCK",
        INPLACE = 0x70 "INPLACE",
        | OPERATION_MASK = 0x70, INIT_PAGE = 0x80
    }
    /// `access/nbtxlog.h`.
    Btree btree {
        INSERT_LEAF = 0x00 "INSERT_LEAF",
        INSERT_UPPER = 0x10 "INSERT_UPPER",
        INSERT_META = 0x20 "INSERT_META",
        SPLIT_L = 0x30 "SPLIT_L",
        SPLIT_R = 0x40 "SPLIT_R",
        INSERT_POST = 0x50 "INSERT_POST",
        DEDUP = 0x60 "DEDUP",
        DELETE = 0x70 "DELETE",
        UNLINK_PAGE = 0x80 "UNLINK_PAGE",
        UNLINK_PAGE_META = 0x90 "UNLINK_PAGE_META",
        NEWROOT = 0xA0 "NEWROOT",
        MARK_PAGE_HALFDEAD = 0xB0 "MARK_PAGE_HALFDEAD",
        VACUUM = 0xC0 "VACUUM",
        REUSE_PAGE = 0xD0 "REUSE_PAGE",
        META_CLEANUP = 0xE0 "META_CLEANUP",
    }
    /// `access/hash_xlog.h`.
    Hash hash {
        INIT_META_PAGE = 0x00 "INIT_META_PAGE",
        INIT_BITMAP_PAGE = 0x10 "INIT_BITMAP_PAGE",
        INSERT = 0x20 "INSERT",
        ADD_OVFL_PAGE = 0x30 "ADD_OVFL_PAGE",
        SPLIT_ALLOCATE_PAGE = 0x40 "SPLIT_ALLOCATE_PAGE",
        SPLIT_PAGE = 0x50 "SPLIT_PAGE",
        SPLIT_COMPLETE = 0x60 "SPLIT_COMPLETE",
        MOVE_PAGE_CONTENTS = 0x70 "MOVE_PAGE_CONTENTS",
        SQUEEZE_PAGE = 0x80 "SQUEEZE_PAGE",
        DELETE = 0x90 "DELETE",
        SPLIT_CLEANUP = 0xA0 "SPLIT_CLEANUP",
        UPDATE_META_PAGE = 0xB0 "UPDATE_META_PAGE",
        VACUUM_ONE_PAGE = 0xC0 "VACUUM_ONE_PAGE",
    }
    /// `access/ginxlog.h`.
    Gin gin {
        CREATE_PTREE = 0x10 "CREATE_PTREE",
        INSERT = 0x20 "INSERT",
        SPLIT = 0x30 "SPLIT",
        VACUUM_PAGE = 0x40 "VACUUM_PAGE",
        DELETE_PAGE = 0x50 "DELETE_PAGE",
        UPDATE_META_PAGE = 0x60 "UPDATE_META_PAGE",
        INSERT_LISTPAGE = 0x70 "INSERT_LISTPAGE",
        DELETE_LISTPAGE = 0x80 "DELETE_LISTPAGE",
        VACUUM_DATA_LEAF_PAGE = 0x90 "VACUUM_DATA_LEAF_PAGE",
    }
    /// `access/gistxlog.h`.
    Gist gist {
        PAGE_UPDATE = 0x00 "PAGE_UPDATE",
        DELETE = 0x10 "DELETE",
        PAGE_REUSE = 0x20 "PAGE_REUSE",
        PAGE_SPLIT = 0x30 "PAGE_SPLIT",
        PAGE_DELETE = 0x60 "PAGE_DELETE",
        ASSIGN_LSN = 0x70 "ASSIGN_LSN",
    }
    /// `commands/sequence.h`.
    Sequence sequence {
        LOG = 0x00 "LOG",
    }
    /// `access/spgxlog.h`.
    SpGist spgist {
        ADD_LEAF = 0x10 "ADD_LEAF",
        MOVE_LEAFS = 0x20 "MOVE_LEAFS",
        ADD_NODE = 0x30 "ADD_NODE",
        SPLIT_TUPLE = 0x40 "SPLIT_TUPLE",
        PICKSPLIT = 0x50 "PICKSPLIT",
        VACUUM_LEAF = 0x60 "VACUUM_LEAF",
        VACUUM_ROOT = 0x70 "VACUUM_ROOT",
        VACUUM_REDIRECT = 0x80 "VACUUM_REDIRECT",
    }
    /// `access/brin_xlog.h`.
    Brin brin {
        CREATE_INDEX = 0x00 "CREATE_INDEX",
        INSERT = 0x10 "INSERT",
        INSERT_INIT = 0x90 "INSERT+INIT",
        UPDATE = 0x20 "UPDATE",
        UPDATE_INIT = 0xA0 "UPDATE+INIT",
        SAMEPAGE_UPDATE = 0x30 "SAMEPAGE_UPDATE",
        REVMAP_EXTEND = 0x40 "REVMAP_EXTEND",
        DESUMMARIZE = 0x50 "DESUMMARIZE",
        | OPERATION_MASK = 0x70, INIT_PAGE = 0x80
    }
    /// `replication/origin.h`.
    ReplicationOrigin replication_origin {
        SET = 0x00 "SET",
        DROP = 0x10 "DROP",
    }
    /// `access/generic_xlog.c`.
    Generic generic {
        GENERIC = 0x00 "Generic",
    }
    /// `replication/message.h`.
    LogicalMessage logical_message {
        MESSAGE = 0x00 "MESSAGE",
    }
}
