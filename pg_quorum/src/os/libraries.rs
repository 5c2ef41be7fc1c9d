//! Finds the words through which the loaded shared libraries call a function.

use std::ffi::{c_int, c_void};
use std::ops::Range;

use super::elf::places_of;
use super::patch::Patch;

/// The segments of one loaded file.
#[derive(Default)]
struct Object {
    code: Vec<Range<usize>>,
    /// The initialized parts of those that the loader writes, which include the import slots.
    data: Vec<Range<usize>>,
}

/// Returns the patches that make libraries call `replacement` in place of `function`, as far as they have bound it. The main program
/// and the libraries that contain the two functions are left out.
pub fn replace_imports(function: usize, replacement: usize) -> Vec<Patch> {
    let mut objects: Vec<Object> = Vec::new();
    // SAFETY: the callback gets this vector, and only during the call.
    unsafe { libc::dl_iterate_phdr(Some(note_object), (&raw mut objects).cast()) };
    let has_either = |code: &Range<usize>| code.contains(&function) || code.contains(&replacement);
    // The main program is the first one (dl_iterate_phdr(3)).
    let libraries = objects.into_iter().skip(1);
    libraries
        .filter(|library| !library.code.iter().any(has_either))
        .flat_map(|library| library.data)
        // SAFETY: the loader has mapped the segment, and PostgreSQL unloads no library.
        .flat_map(|segment| unsafe { places_of(segment, &[function]) })
        .map(|slot| Patch {
            slot,
            expected: function,
            replacement,
        })
        .collect()
}

unsafe extern "C" fn note_object(info: *mut libc::dl_phdr_info, _size: usize, objects: *mut c_void) -> c_int {
    // SAFETY: the loader passes an object with this many headers, and the pointer of `replace_imports`.
    let (bias, headers, objects) = unsafe {
        (
            (*info).dlpi_addr as usize,
            std::slice::from_raw_parts((*info).dlpi_phdr, (*info).dlpi_phnum.into()),
            &mut *objects.cast::<Vec<Object>>(),
        )
    };
    let mut object = Object::default();
    for header in headers.iter().filter(|header| header.p_type == libc::PT_LOAD) {
        let start = bias.wrapping_add(header.p_vaddr as usize);
        let segment = start..start + header.p_filesz as usize;
        if header.p_flags & libc::PF_X != 0 {
            object.code.push(segment);
        } else if header.p_flags & libc::PF_W != 0 {
            object.data.push(segment);
        }
    }
    objects.push(object);
    0
}
