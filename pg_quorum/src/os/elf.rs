//! The main program's image in memory: its ELF file, its load address, and the words that may be changed.
//!
//! The file is mapped through `/proc/self/exe`, so that a package upgrade under a running server cannot mix two binaries.
//! Nothing here changes memory; [`super::patch`] does.

use std::ffi::CStr;
use std::fs::File;
use std::ops::Range;

use goblin::elf::program_header::{PT_GNU_RELRO, PT_PHDR};
use goblin::elf::{Elf, header, reloc};
use memmap2::Mmap;

use super::patch::Patch;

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
    #[error("{0} was found {1} times in the server's memory instead of once")]
    TableCount(&'static str, usize),
}

/// The parsed main program.
pub struct MainProgram {
    /// Runtime addresses of the part that the loader protected after relocation.
    relro: Range<usize>,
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
        let relro = elf
            .program_headers
            .iter()
            .find(|header| header.p_type == PT_GNU_RELRO);
        let relro = relro.ok_or(ElfError::Missing("PT_GNU_RELRO program header"))?;
        let start = bias.wrapping_add(address(relro.p_vaddr));
        Ok(MainProgram {
            relro: start..start + address(relro.p_memsz),
            imports: imports(&elf, bias)?,
        })
    }

    /// The addresses of the words through which the program calls the imported function `name`, and the value that they
    /// hold now. There is at least one word, and all hold the same value.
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
        let target = held(first);
        if target == 0 || slots.iter().any(|slot| held(*slot) != target) {
            return Err(ElfError::ImportsDiffer(name));
        }
        Ok((slots, target))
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

    /// The runtime address of the one place in the protected part that holds `words`.
    ///
    /// # Errors
    /// There is no such place, or more than one.
    pub fn find_constant(&self, what: &'static str, words: &[usize]) -> Result<usize, ElfError> {
        // SAFETY: the loader has mapped this part of the main program.
        unsafe { find_words(self.relro.clone(), what, words) }
    }
}

/// The address of the one place in `memory` that holds `words`.
///
/// # Errors
/// There is no such place, or more than one.
///
/// # Safety
/// `memory` must be readable, and the process must have one thread.
pub unsafe fn find_words(
    memory: Range<usize>,
    what: &'static str,
    words: &[usize],
) -> Result<usize, ElfError> {
    let start = memory.start.next_multiple_of(size_of::<usize>());
    let count = (memory.end - start) / size_of::<usize>();
    // SAFETY: guaranteed by the caller.
    let memory = unsafe { std::slice::from_raw_parts(start as *const usize, count) };
    let matches: Vec<usize> = memory
        .windows(words.len())
        .enumerate()
        .filter(|(_, window)| *window == words)
        .map(|(index, _)| start + index * size_of::<usize>())
        .collect();
    match matches[..] {
        [one] => Ok(one),
        _ => Err(ElfError::TableCount(what, matches.len())),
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
