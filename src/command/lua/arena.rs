//! Lua's allocator. Each engine (Lua VM) has its own memory region, at a fixed address that is a multiple of 4 GiB.
//!
//! Lua hashes only the lower 32 bits of an address, and `guard.h` makes `tostring` print every address as if it were in
//! the first region. So a script cannot tell which region it runs in.
//!
//! The allocator keeps all its state at the start of the region. A copy of the region (a snapshot) therefore holds the
//! whole VM, and restoring it puts every value at its old address. So everything that depends on addresses (`tostring`,
//! the iteration order of keys that are themselves tables) or on memory usage is deterministic.
//!
//! Small blocks are bump-allocated from pages and have a free list per size class. Larger blocks are contiguous ranges
//! of pages, found by first fit. Pages that hold small blocks are never freed.
//!
//! A snapshot fits in the first [`SNAPSHOT_PAGES_MAX`] pages. If a script needs extra pages, they are mapped on demand.
//! Their allocation bitmap is stored outside the region, so that it is not copied with each snapshot.

use std::ffi::c_void;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::limits::{
    SCRIPT_COMPILED_BYTES_MAX, SCRIPT_IDLE_VM_BYTES_MAX, SCRIPT_MEMORY_BYTES_MAX, SCRIPT_VMS_MAX,
};
use crate::net::resp::Error;

use super::budget;

/// The address of the first region, 64 GiB: far above the program's low mappings, and far below the kernel's mmap area.
pub const BASE_ADDRESS: usize = 0x10_0000_0000;
const REGION_STRIDE: usize = 1 << 32;
const PAGE_BYTES: usize = 4096;
const SNAPSHOT_PAGES_MAX: usize = SCRIPT_COMPILED_BYTES_MAX / PAGE_BYTES;
const PAGES_MAX: usize = SCRIPT_MEMORY_BYTES_MAX / PAGE_BYTES;

/// The number of evenly spaced size classes: one for each multiple of 16 bytes up to 512. Above that, there are four
/// size classes per power of two.
const LINEAR_SIZE_CLASSES: usize = 512 / 16;
const SIZE_CLASSES: usize = LINEAR_SIZE_CLASSES + 12;
const SMALL_BLOCK_BYTES_MAX: usize = PAGE_BYTES;

/// The number of pages that the bump allocator takes at a time.
const BUMP_REFILL_PAGES: usize = 4;

const _: () = assert!(size_of::<Header>() < PAGE_BYTES && SNAPSHOT_PAGES_MAX.is_multiple_of(64));
const _: () = assert!(PAGES_MAX.is_multiple_of(64) && PAGES_MAX * PAGE_BYTES <= u32::MAX as usize);

static MAPPED_BYTES: AtomicU64 = AtomicU64::new(0);

/// The total address space, in bytes, that the engines have mapped.
pub fn mapped_bytes() -> u64 {
    MAPPED_BYTES.load(Ordering::Relaxed)
}

/// The pages after the first [`SNAPSHOT_PAGES_MAX`]. Between scripts they are unmapped.
struct ExtraPages {
    pages_mapped: usize,
    /// The continuation of [`Header::used_bitmap`].
    used_bitmap: [u64; (PAGES_MAX - SNAPSHOT_PAGES_MAX) / 64],
}

static mut EXTRA_PAGES: [ExtraPages; SCRIPT_VMS_MAX] = [const {
    ExtraPages {
        pages_mapped: 0,
        used_bitmap: [0; _],
    }
}; _];

/// The extra pages of the region that begins at address `start`.
fn extra_pages<'e>(start: usize) -> &'e mut ExtraPages {
    // SAFETY: only the thread that holds that engine's lock calls this, and it does not keep the reference.
    unsafe { &mut *std::ptr::addr_of_mut!(EXTRA_PAGES[(start - BASE_ADDRESS) / REGION_STRIDE]) }
}

impl ExtraPages {
    /// Maps the region at address `start` up to at least page `end`.
    #[cold]
    fn grow(&mut self, start: usize, end: usize) {
        let pages = end.next_multiple_of(SNAPSHOT_PAGES_MAX).min(PAGES_MAX) - SNAPSHOT_PAGES_MAX;
        let bytes = (pages - self.pages_mapped) * PAGE_BYTES;
        if map_fixed(
            start + (SNAPSHOT_PAGES_MAX + self.pages_mapped) * PAGE_BYTES,
            bytes,
        )
        .is_none()
        {
            // Abort rather than fail the script: it succeeds on other replicas, so this one would diverge from them.
            tracing::error!(
                "out of memory: cannot map {} bytes for a script; raise this process' address \
                 space or overcommit limit, and lower script-max-memory once the node runs",
                (SNAPSHOT_PAGES_MAX + pages) * PAGE_BYTES
            );
            std::process::abort();
        }
        self.pages_mapped = pages;
    }

    fn release(&mut self, start: usize) {
        let pages = std::mem::take(&mut self.pages_mapped);
        if pages > 0 {
            self.used_bitmap[..pages / 64].fill(0);
            let start =
                std::ptr::with_exposed_provenance_mut(start + SNAPSHOT_PAGES_MAX * PAGE_BYTES);
            // SAFETY: `grow` mapped this range, and no snapshot refers to it.
            unsafe { libc::munmap(start, pages * PAGE_BYTES) };
            MAPPED_BYTES.fetch_sub((pages * PAGE_BYTES) as u64, Ordering::Relaxed);
        }
    }
}

/// Maps zeroed memory at exactly this address. `None` if the address range is in use or `mmap` fails.
fn map_fixed(address: usize, bytes: usize) -> Option<NonNull<c_void>> {
    let address = std::ptr::with_exposed_provenance_mut::<c_void>(address);
    let flags =
        libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE | libc::MAP_FIXED_NOREPLACE;
    let access = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: MAP_FIXED_NOREPLACE never replaces an existing mapping.
    let found = unsafe { libc::mmap(address, bytes, access, flags, -1, 0) };
    // Old kernels treat the address as a hint.
    if found != address && found != libc::MAP_FAILED {
        // SAFETY: the mapping was just created and is not referenced.
        unsafe { libc::munmap(found, bytes) };
    }
    let region = NonNull::new(found).filter(|_| found == address)?;
    MAPPED_BYTES.fetch_add(bytes as u64, Ordering::Relaxed);
    Some(region)
}

/// The allocator's state, at the start of the region. Offsets are in bytes from the start of the region; offset 0 is
/// null.
#[repr(C)]
struct Header {
    /// The head of each size class's free list. A free block holds the offset of the next free block.
    free_lists: [u32; SIZE_CLASSES],
    /// Start and end of the unused space from which small blocks are bump-allocated.
    bump_start: u32,
    bump_end: u32,
    /// The memory limit, in pages.
    pages_max: u32,
    /// The high-water mark of used pages.
    pages_touched: u32,
    /// No page below this index is free.
    first_free_page_hint: u32,
    /// Whether an allocation has failed.
    is_out_of_memory: bool,
    /// A bit for each page that is in use.
    used_bitmap: [u64; SNAPSHOT_PAGES_MAX / 64],
}

/// The memory region of one engine.
pub struct Arena(NonNull<Header>);

// SAFETY: the region belongs to the process; the engine's lock guards it.
unsafe impl Send for Arena {}

impl Arena {
    /// Maps the region of engine `number`.
    ///
    /// # Errors
    /// The address range is in use.
    pub fn map(number: usize) -> Result<Arena, Error> {
        let start = BASE_ADDRESS + number * REGION_STRIDE;
        let region = map_fixed(start, SCRIPT_COMPILED_BYTES_MAX).ok_or_else(|| {
            Error::new(format!(
                "ERR scripts cannot run in this process: the address {start:#x} of their memory is \
                 taken"
            ))
        })?;
        Ok(Arena(region.cast()))
    }

    /// The user data pointer for [`allocate`].
    pub fn base_pointer(&self) -> *mut c_void {
        self.0.as_ptr().cast()
    }

    fn header(&mut self) -> &mut Header {
        // SAFETY: the region is mapped, and all zeroes are a valid header.
        unsafe { self.0.as_mut() }
    }

    /// Resets the arena to empty.
    pub fn clear(&mut self) {
        let header = self.header();
        *header = Header {
            free_lists: [0; SIZE_CLASSES],
            bump_start: size_of::<Header>().next_multiple_of(16) as u32,
            bump_end: PAGE_BYTES as u32,
            pages_max: SNAPSHOT_PAGES_MAX as u32,
            pages_touched: header.pages_touched,
            first_free_page_hint: 1,
            is_out_of_memory: false,
            used_bitmap: [0; SNAPSHOT_PAGES_MAX / 64],
        };
        header.used_bitmap[0] = 1;
    }

    /// Copies the used part of the region.
    pub fn snapshot(&mut self) -> Box<[u8]> {
        let pages = &self.header().used_bitmap;
        let last = pages.iter().rposition(|word| *word != 0).unwrap_or(0);
        let used = last * 64 + (64 - pages[last].leading_zeros() as usize);
        // SAFETY: the region is mapped, and is at least `used` pages long.
        unsafe {
            std::slice::from_raw_parts(self.0.as_ptr().cast::<u8>(), used * PAGE_BYTES).into()
        }
    }

    /// Restores a snapshot and limits the script to `bytes` of memory.
    pub fn restore(&mut self, copy: &[u8], bytes: usize) {
        let touched = self.header().pages_touched;
        // SAFETY: a snapshot is no longer than the region and does not overlap it.
        unsafe {
            let start = self.0.as_ptr().cast::<u8>();
            std::ptr::copy_nonoverlapping(copy.as_ptr(), start, copy.len());
        }
        let header = self.header();
        header.pages_max = (bytes / PAGE_BYTES).min(PAGES_MAX) as u32;
        header.pages_touched = touched;
    }

    /// Whether an allocation has failed since the last [`Arena::restore`].
    pub fn is_out_of_memory(&mut self) -> bool {
        self.header().is_out_of_memory
    }

    /// Returns the memory beyond the first `SCRIPT_IDLE_VM_BYTES_MAX` bytes to the OS.
    pub fn trim(&mut self) {
        let touched = self.header().pages_touched as usize * PAGE_BYTES;
        if touched <= SCRIPT_IDLE_VM_BYTES_MAX {
            return;
        }
        let start = self.header().base_address();
        extra_pages(start).release(start);
        let touched = touched.min(SCRIPT_COMPILED_BYTES_MAX);
        self.header().pages_touched = (SCRIPT_IDLE_VM_BYTES_MAX / PAGE_BYTES) as u32;
        // SAFETY: the range is within the region. Nothing reads it before a snapshot is restored, and memory beyond the
        // snapshot is written before it is read.
        unsafe {
            let start = self.0.as_ptr().cast::<u8>().add(SCRIPT_IDLE_VM_BYTES_MAX);
            libc::madvise(
                start.cast(),
                touched - SCRIPT_IDLE_VM_BYTES_MAX,
                libc::MADV_DONTNEED,
            );
        }
    }
}

/// The smallest size class that fits `bytes`, which is at most [`SMALL_BLOCK_BYTES_MAX`].
fn size_class(bytes: usize) -> usize {
    if bytes <= 512 {
        return bytes.div_ceil(16) - 1;
    }
    let doubling = (bytes - 1).ilog2() as usize;
    let quarter = (bytes - 1) >> (doubling - 2) & 3;
    LINEAR_SIZE_CLASSES + (doubling - 9) * 4 + quarter
}

/// The block size of a size class.
fn class_bytes(class: usize) -> usize {
    match class.checked_sub(LINEAR_SIZE_CLASSES) {
        None => (class + 1) * 16,
        Some(above) => (512 + 128 * (above % 4 + 1)) << (above / 4),
    }
}

impl Header {
    /// The start address of this header's region.
    fn base_address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    fn next_free_pointer(&mut self, offset: u32) -> *mut u32 {
        let start = std::ptr::from_mut(self).cast::<u8>();
        // SAFETY: the offset is that of a block in this region, and blocks are 16-byte aligned.
        unsafe { start.add(offset as usize).cast() }
    }

    fn push_free(&mut self, offset: u32, class: usize) {
        let next = self.free_lists[class];
        // SAFETY: the block is free and has room for a `u32`.
        unsafe { *self.next_free_pointer(offset) = next };
        self.free_lists[class] = offset;
    }

    fn alloc_small(&mut self, class: usize) -> Option<u32> {
        let offset = self.free_lists[class];
        if offset != 0 {
            // SAFETY: every block in the free list was linked by `push_free`.
            self.free_lists[class] = unsafe { *self.next_free_pointer(offset) };
            return Some(offset);
        }
        let bytes = class_bytes(class) as u32;
        if self.bump_end - self.bump_start < bytes {
            self.refill_bump()?;
        }
        let offset = self.bump_start;
        self.bump_start += bytes;
        Some(offset)
    }

    /// Allocates new pages for bump allocation, and moves the unused rest of the previous pages to the free lists.
    fn refill_bump(&mut self) -> Option<()> {
        let taken = [BUMP_REFILL_PAGES, 1]
            .into_iter()
            .find_map(|pages| Some((self.alloc_pages(pages)?, pages)));
        let (first, pages) = taken?;
        while self.bump_end - self.bump_start >= 16 {
            let rest = (self.bump_end - self.bump_start) as usize;
            let number = (0..SIZE_CLASSES)
                .rev()
                .find(|number| class_bytes(*number) <= rest)?;
            let offset = self.bump_start;
            self.bump_start += class_bytes(number) as u32;
            self.push_free(offset, number);
        }
        self.bump_start = (first * PAGE_BYTES) as u32;
        self.bump_end = ((first + pages) * PAGE_BYTES) as u32;
        Some(())
    }

    /// The word of the used-page bitmap that holds this page's bit.
    fn bitmap_word(&mut self, page: usize) -> &mut u64 {
        match page.checked_sub(SNAPSHOT_PAGES_MAX) {
            None => &mut self.used_bitmap[page / 64],
            Some(page) => &mut extra_pages(self.base_address()).used_bitmap[page / 64],
        }
    }

    fn set_used(&mut self, first: usize, count: usize, used: bool) {
        let end = first + count;
        let start = self.base_address();
        if used && end > SNAPSHOT_PAGES_MAX + extra_pages(start).pages_mapped {
            extra_pages(start).grow(start, end);
        }
        for page in first..end {
            let bit = 1 << (page % 64);
            match used {
                true => *self.bitmap_word(page) |= bit,
                false => *self.bitmap_word(page) &= !bit,
            }
        }
        if used {
            self.pages_touched = self.pages_touched.max(end as u32);
        } else {
            self.first_free_page_hint = self.first_free_page_hint.min(first as u32);
        }
    }

    /// The first page in `from..end` that is in use (if `used`) or free (otherwise), or `end` if there is none.
    fn find_page(&mut self, from: usize, end: usize, used: bool) -> usize {
        let mut page = from;
        while page < end {
            let word = match used {
                true => *self.bitmap_word(page),
                false => !*self.bitmap_word(page),
            };
            match word >> (page % 64) {
                0 => page = (page / 64 + 1) * 64,
                word => return end.min(page + word.trailing_zeros() as usize),
            }
        }
        end
    }

    fn alloc_pages(&mut self, count: usize) -> Option<usize> {
        let mut first = self.find_page(self.first_free_page_hint as usize, PAGES_MAX, false);
        self.first_free_page_hint = first as u32;
        while first + count <= self.pages_max as usize {
            let end = self.find_page(first, first + count, true);
            if end == first + count {
                self.set_used(first, count, true);
                return Some(first);
            }
            budget::spend(budget::version().costs().skip_free_range);
            first = self.find_page(end, PAGES_MAX, false);
        }
        None
    }

    fn alloc(&mut self, bytes: usize) -> Option<u32> {
        let offset = match bytes <= SMALL_BLOCK_BYTES_MAX {
            true => self.alloc_small(size_class(bytes)),
            false => {
                let first = self.alloc_pages(bytes.div_ceil(PAGE_BYTES));
                first.map(|first| (first * PAGE_BYTES) as u32)
            }
        };
        if offset.is_none() {
            self.is_out_of_memory = true;
        }
        offset
    }

    fn dealloc(&mut self, offset: u32, bytes: usize) {
        match bytes <= SMALL_BLOCK_BYTES_MAX {
            true => self.push_free(offset, size_class(bytes)),
            false => self.set_used(
                offset as usize / PAGE_BYTES,
                bytes.div_ceil(PAGE_BYTES),
                false,
            ),
        }
    }

    /// Resizes a block in place, if possible.
    fn resize_in_place(&mut self, offset: u32, old: usize, new: usize) -> bool {
        if old <= SMALL_BLOCK_BYTES_MAX || new <= SMALL_BLOCK_BYTES_MAX {
            return old.max(new) <= SMALL_BLOCK_BYTES_MAX && size_class(old) == size_class(new);
        }
        let first = offset as usize / PAGE_BYTES;
        let (old, new) = (old.div_ceil(PAGE_BYTES), new.div_ceil(PAGE_BYTES));
        if new <= old {
            self.set_used(first + new, old - new, false);
            return true;
        }
        let fits = first + new <= self.pages_max as usize
            && self.find_page(first + old, first + new, true) == first + new;
        if fits {
            self.set_used(first + old, new - old, true);
        }
        fits
    }
}

/// Lua's allocator: resizes a block from `old` to `new` bytes. It allocates if `old` is 0, and frees if `new` is 0.
///
/// # Safety
/// `start` is the start of an arena whose engine's lock is held, and `block` came from this function.
pub unsafe extern "C" fn allocate(
    start: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    let start = std::ptr::with_exposed_provenance_mut::<u8>(start.addr());
    // SAFETY: Lua is running, so the region is mapped and its engine's lock is held.
    let header = unsafe { &mut *start.cast::<Header>() };
    let offset = block.addr() as u32;
    if new == 0 {
        if old > 0 {
            header.dealloc(offset, old);
        }
        return std::ptr::null_mut();
    }
    if new > old {
        // Charge the script's work budget for the bytes, plus a fixed cost because the garbage collector visits the
        // block later.
        budget::spend(budget::version().costs().allocation);
        budget::spend_bytes(new);
    }
    if old > 0 && header.resize_in_place(offset, old, new) {
        return block;
    }
    let Some(moved) = header.alloc(new) else {
        // Lua requires that shrinking never fails.
        if new <= old {
            return block;
        }
        budget::exhaust();
        return std::ptr::null_mut();
    };
    // SAFETY: both blocks are in this region, do not overlap, and are long enough.
    unsafe {
        let moved = start.add(moved as usize);
        if old > 0 {
            std::ptr::copy_nonoverlapping(block.cast::<u8>(), moved, old.min(new));
            header.dealloc(offset, old);
        }
        moved.cast()
    }
}
