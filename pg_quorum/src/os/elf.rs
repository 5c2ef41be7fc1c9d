//! The main program's image in memory: its ELF file, its load address, and the words that may be changed.
//!
//! The file is mapped through `/proc/self/exe`, so that a package upgrade under a running server cannot mix two binaries.
//! The only change made here is one that the loader would make later: binding an import. [`super::patch`] makes the others.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::ops::Range;

use goblin::elf::program_header::{PT_LOAD, PT_PHDR, ProgramHeader};
use goblin::elf::{Elf, header, reloc};
use memmap2::Mmap;

use super::patch::{self, Patch, PatchError};

/// The server's program is not as expected. Any of these errors is a FATAL at the server's start.
#[derive(Debug, thiserror::Error)]
pub enum ElfError {
    #[error("could not read the server's program file: {0}")]
    Read(#[from] std::io::Error),
    #[error("could not parse the server's program file: {0}")]
    Parse(#[from] goblin::error::Error),
    #[error("the server's program file has no {0}")]
    Missing(&'static str),
    #[error("the server's program file is for an unsupported machine ({0})")]
    Machine(u16),
    #[error("the server does not export the function \"{0}\"")]
    Symbol(String),
    #[error("the server does not import the function \"{0}\"")]
    Import(&'static str),
    #[error("the server has no built-in function with OID {0}")]
    Builtin(u32),
    #[error("the server's import slots for \"{0}\" differ")]
    ImportsDiffer(&'static str),
    #[error("the server's own address for \"{0}\" hides the C library's; link it with -pie")]
    ImportHidden(&'static str),
    #[error(transparent)]
    Bind(#[from] PatchError),
    #[error("{0} was found {1} times in the server's memory instead of once")]
    TableCount(&'static str, usize),
}

/// The parsed main program.
pub struct MainProgram {
    /// Runtime addresses of the segments with code.
    code: Vec<Range<usize>>,
    /// Runtime addresses of the segments that may have constant tables of pointers.
    tables: Vec<Range<usize>>,
    imports: Vec<ImportSlot>,
}

struct ImportSlot {
    name: String,
    slot: usize,
}

impl MainProgram {
    /// Parses the running program.
    ///
    /// # Errors
    /// See [`ElfError`].
    pub fn load() -> Result<MainProgram, ElfError> {
        // SAFETY: the kernel refuses writes to the file of a running program (ETXTBSY).
        let file = unsafe { Mmap::map(&File::open("/proc/self/exe")?) }?;
        let elf = Elf::parse(&file)?;
        // SAFETY: getauxval has no preconditions.
        let headers_at = unsafe { libc::getauxval(libc::AT_PHDR) } as usize;
        let headers = elf.program_headers.iter().find(|header| header.p_type == PT_PHDR);
        let headers = headers.ok_or(ElfError::Missing("PT_PHDR program header"))?;
        let bias = headers_at.wrapping_sub(address(headers.p_vaddr));
        Ok(MainProgram {
            code: segments(&elf, bias, ProgramHeader::is_executable),
            tables: table_segments(&elf, bias),
            imports: imports(&elf, bias)?,
        })
    }

    /// The addresses of the words through which the program calls the imported function `name`, and that function's
    /// address. There is at least one word, and all hold the address, even if the program was linked for lazy binding.
    ///
    /// # Errors
    /// The program does not import the function, or its slots differ.
    pub fn import_slots(&self, name: &'static str) -> Result<(Vec<usize>, usize), ElfError> {
        let named = |import: &&ImportSlot| import.name == name;
        let slots: Vec<usize> = self
            .imports
            .iter()
            .filter(named)
            .map(|import| import.slot)
            .collect();
        let first = *slots.first().ok_or(ElfError::Import(name))?;
        // SAFETY: relocation slots of the main program are mapped, aligned, initialized words.
        let held = |slot: usize| unsafe { (slot as *const usize).read() };
        for &slot in slots.iter().filter(|slot| self.is_code(held(**slot))) {
            // The loader's stub is no use as the original function: its first call would overwrite the replacement.
            patch::apply(&[Patch {
                slot,
                expected: held(slot),
                replacement: self.resolve(name)?,
            }])?;
        }
        let target = held(first);
        if target == 0 || slots.iter().any(|slot| held(*slot) != target) {
            return Err(ElfError::ImportsDiffer(name));
        }
        Ok((slots, target))
    }

    fn is_code(&self, address: usize) -> bool {
        self.code.iter().any(|segment| segment.contains(&address))
    }

    /// The address to which the loader would bind an import.
    fn resolve(&self, name: &'static str) -> Result<usize, ElfError> {
        let function = exported(&CString::new(name).map_err(|_| ElfError::Import(name))?)?;
        // If code at a fixed position takes a function's address, its stub stands for the function in all libraries.
        if self.is_code(function) {
            return Err(ElfError::ImportHidden(name));
        }
        Ok(function)
    }

    /// The patches that make the program call `replacement` in place of the imported function `name`.
    ///
    /// # Errors
    /// As for [`MainProgram::import_slots`].
    pub fn replace_import(&self, name: &'static str, replacement: usize) -> Result<Vec<Patch>, ElfError> {
        let (slots, expected) = self.import_slots(name)?;
        let patch = |slot| Patch {
            slot,
            expected,
            replacement,
        };
        Ok(slots.into_iter().map(patch).collect())
    }

    /// The runtime address of the one place among the program's constants that holds `words`.
    ///
    /// # Errors
    /// There is no such place, or more than one.
    pub fn find_constant(&self, what: &'static str, words: &[usize]) -> Result<usize, ElfError> {
        // SAFETY: the loader has mapped these parts of the main program.
        let places = self
            .tables
            .iter()
            .flat_map(|segment| unsafe { places_of(segment.clone(), words) });
        only_place(what, &places.collect::<Vec<_>>())
    }
}

/// The address of the one place in `memory` that holds `words`.
///
/// # Errors
/// There is no such place, or more than one.
///
/// # Safety
/// `memory` must be readable, and the process must have one thread.
#[cfg(any(feature = "pg17", feature = "pg18"))]
pub unsafe fn find_words(
    memory: Range<usize>,
    what: &'static str,
    words: &[usize],
) -> Result<usize, ElfError> {
    // SAFETY: guaranteed by the caller.
    only_place(what, &unsafe { places_of(memory, words) })
}

/// # Safety
/// `memory` must be readable, and no other thread may write to it.
pub(super) unsafe fn places_of(memory: Range<usize>, words: &[usize]) -> Vec<usize> {
    let start = memory.start.next_multiple_of(size_of::<usize>());
    let count = memory.end.saturating_sub(start) / size_of::<usize>();
    // SAFETY: guaranteed by the caller.
    let memory = unsafe { std::slice::from_raw_parts(start as *const usize, count) };
    memory
        .windows(words.len())
        .enumerate()
        .filter(|(_, window)| *window == words)
        .map(|(index, _)| start + index * size_of::<usize>())
        .collect()
}

fn only_place(what: &'static str, places: &[usize]) -> Result<usize, ElfError> {
    match *places {
        [one] => Ok(one),
        _ => Err(ElfError::TableCount(what, places.len())),
    }
}

/// The address of a function or variable that the main program (or a library that it loaded first) exports.
///
/// # Errors
/// Nothing with this name is exported.
pub fn exported(name: &CStr) -> Result<usize, ElfError> {
    // SAFETY: `name` is a C string; dlsym only looks it up.
    let address = unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) };
    if address.is_null() {
        return Err(ElfError::Symbol(name.to_string_lossy().into_owned()));
    }
    Ok(address as usize)
}

/// The runtime addresses of the initialized parts of the chosen segments.
fn segments(elf: &Elf<'_>, bias: usize, is_chosen: impl Fn(&ProgramHeader) -> bool) -> Vec<Range<usize>> {
    let range = |segment: &ProgramHeader| {
        let start = bias.wrapping_add(address(segment.p_vaddr));
        start..start + address(segment.p_filesz)
    };
    elf.program_headers
        .iter()
        .filter(|segment| segment.p_type == PT_LOAD && is_chosen(segment))
        .map(range)
        .collect()
}

/// In a position-independent program, the loader writes all pointers. In any other, they may be among the read-only data.
fn table_segments(elf: &Elf<'_>, bias: usize) -> Vec<Range<usize>> {
    let is_fixed = elf.header.e_type == header::ET_EXEC;
    segments(elf, bias, |segment| {
        segment.is_read() && (is_fixed || segment.is_write())
    })
}

fn imports(elf: &Elf<'_>, bias: usize) -> Result<Vec<ImportSlot>, ElfError> {
    let kinds = match elf.header.e_machine {
        header::EM_X86_64 => [reloc::R_X86_64_JUMP_SLOT, reloc::R_X86_64_GLOB_DAT],
        header::EM_AARCH64 => [reloc::R_AARCH64_JUMP_SLOT, reloc::R_AARCH64_GLOB_DAT],
        machine => return Err(ElfError::Machine(machine)),
    };
    let import = |relocation: reloc::Reloc| {
        let symbol = elf.dynsyms.get(relocation.r_sym)?;
        let name = elf.dynstrtab.get_at(symbol.st_name)?;
        kinds.contains(&relocation.r_type).then(|| ImportSlot {
            name: name.to_owned(),
            slot: bias.wrapping_add(address(relocation.r_offset)),
        })
    };
    let relocations = elf.pltrelocs.iter().chain(elf.dynrelas.iter());
    Ok(relocations.filter_map(import).collect())
}

fn address(value: u64) -> usize {
    usize::try_from(value).expect("addresses of the running program fit into a usize")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    const PROGRAM: &str =
        "void one(void) {} void two(void) {} void (*const table[])(void) = {one, 0, two}; int main(void) {}";

    #[test]
    fn a_constant_table_is_in_the_searched_segments_however_the_program_is_linked() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("a.c"), PROGRAM).unwrap();
        for flags in [
            "-fpie -pie",
            "-fpie -pie -z norelro",
            "-fno-pie -no-pie",
            "-fno-pie -no-pie -z noseparate-code",
        ] {
            let mut compiler = Command::new("cc");
            compiler
                .current_dir(directory.path())
                .arg("a.c")
                .args(flags.split(' '));
            assert!(compiler.status().unwrap().success());
            let file = std::fs::read(directory.path().join("a.out")).unwrap();
            let elf = Elf::parse(&file).unwrap();
            let table = elf
                .syms
                .iter()
                .find(|symbol| elf.strtab.get_at(symbol.st_name) == Some("table"));
            let table = address(table.unwrap().st_value);
            assert!(
                table_segments(&elf, 0)
                    .iter()
                    .any(|segment| segment.contains(&table)),
                "{flags}"
            );
        }
    }
}
