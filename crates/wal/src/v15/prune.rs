//! Redo of pruning, vacuuming and freezing, each of which has its own record (heapam.c, 15.18).

use super::heap2 as kind;
use crate::redo::block::change_if_needed;
use crate::redo::compact::{free_dead_line_pointer, repair_fragmentation, truncate_line_pointer_array};
use crate::redo::fields::Fields;
use crate::redo::prune::{FreezePlan, Pruning};
use crate::{BlockRef, Page, Record, RedoFault};

pub(super) fn redo(record: &Record<'_>, block: &BlockRef<'_>, page: &mut Page) -> Result<(), RedoFault> {
    let (main, data) = (Fields::new(record.main), Fields::new(block.data));
    change_if_needed(record, page, |page| match record.kind() {
        kind::PRUNE => prune(main, data, page),
        kind::VACUUM => vacuum(main, data, page),
        kind::FREEZE_PAGE => freeze(main, data, page),
        _ => Err(RedoFault::UnrelatedPage),
    })
}

/// `heap_xlog_prune`.
fn prune(mut main: Fields<'_>, mut data: Fields<'_>, page: &mut Page) -> Result<(), RedoFault> {
    let _latest_removed_xid = main.u32()?;
    let pruning = Pruning {
        redirected: data.u16_array(usize::from(main.u16()?) * 2)?,
        dead: data.u16_array(usize::from(main.u16()?))?,
        unused: data.u16_array(data.remaining() / 2)?,
    };
    pruning.execute(page)?;
    repair_fragmentation(page)
}

/// `heap_xlog_vacuum`: dead line pointers become unused.
fn vacuum(mut main: Fields<'_>, mut data: Fields<'_>, page: &mut Page) -> Result<(), RedoFault> {
    for offset in data.u16_array(usize::from(main.u16()?))? {
        free_dead_line_pointer(page, offset)?;
    }
    truncate_line_pointer_array(page)
}

/// `heap_xlog_freeze_page`: the data has an `xl_heap_freeze_tuple` for each tuple.
fn freeze(mut main: Fields<'_>, mut data: Fields<'_>, page: &mut Page) -> Result<(), RedoFault> {
    let _cutoff_xid = main.u32()?;
    for _ in 0..main.u16()? {
        let (xmax, offset) = (data.u32()?, data.u16()?);
        FreezePlan::read(xmax, &mut data)?.execute(page, offset)?;
    }
    Ok(())
}
