//! The changes that pruning and freezing make to a heap page. Each major version logs them in its own way.

use super::error::RedoFault;
use super::fields::{Fields, U16Array};
use super::heap_tuple::HeapTuple;
use super::page::{ItemId, PageLayout};
use crate::Page;

/// The line pointers that pruning changes.
pub(crate) struct Pruning<'a> {
    /// Pairs of a line pointer and its target.
    pub redirected: U16Array<'a>,
    pub dead: U16Array<'a>,
    pub unused: U16Array<'a>,
}

impl Pruning<'_> {
    pub(crate) fn is_empty(&self) -> bool {
        self.redirected.len() + self.dead.len() + self.unused.len() == 0
    }

    /// `heap_page_prune_execute` (pruneheap.c, 15.18), without the final compaction.
    pub(crate) fn execute(&self, page: &mut Page) -> Result<(), RedoFault> {
        let mut redirected = self.redirected.iter();
        while let (Some(from), Some(to)) = (redirected.next(), redirected.next()) {
            set_existing_item_id(page, from, ItemId::redirect(to))?;
        }
        for offset in self.dead {
            set_existing_item_id(page, offset, ItemId::dead())?;
        }
        for offset in self.unused {
            set_existing_item_id(page, offset, ItemId::UNUSED)?;
        }
        Ok(())
    }
}

fn set_existing_item_id(page: &mut Page, offset: u16, item: ItemId) -> Result<(), RedoFault> {
    page.item_id(offset)?;
    page.set_item_id(offset, item)
}

/// The header fields of a tuple after freezing.
pub(crate) struct FreezePlan {
    xmax: u32,
    infomask2: u16,
    infomask: u16,
    flags: u8,
}

impl FreezePlan {
    /// Reads `t_infomask2`, `t_infomask`, `frzflags` and a byte of padding.
    pub(crate) fn read(xmax: u32, fields: &mut Fields<'_>) -> Result<FreezePlan, RedoFault> {
        let plan = FreezePlan {
            xmax,
            infomask2: fields.u16()?,
            infomask: fields.u16()?,
            flags: fields.u8()?,
        };
        fields.take(1)?;
        Ok(plan)
    }

    /// `heap_execute_freeze_tuple` (heapam.c, 15.18).
    pub(crate) fn execute(&self, page: &mut Page, offset: u16) -> Result<(), RedoFault> {
        const FREEZE_XVAC: u8 = 0x02;
        const INVALID_XVAC: u8 = 0x04;
        const FROZEN_XID: u32 = 2;
        let mut tuple = HeapTuple::normal_at(page, offset)?;
        tuple.set_xmax(self.xmax);
        if self.flags & FREEZE_XVAC != 0 {
            tuple.set_command_id(FROZEN_XID);
        }
        if self.flags & INVALID_XVAC != 0 {
            tuple.set_command_id(0);
        }
        tuple.set_infomask(self.infomask);
        tuple.set_infomask2(self.infomask2);
        Ok(())
    }
}
