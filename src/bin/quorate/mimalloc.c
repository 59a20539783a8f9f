// mimalloc, with additions that need its internal types or must run before it.

// Precedes any system header, as in mimalloc's own source.
#define _DEFAULT_SOURCE
#include <sys/prctl.h>

// Disables transparent huge pages for the process, until `src/rt/allocator.rs` enables them. `main` would be too late:
// the first allocations precede it, and would each make 2 MB resident.
__attribute__((constructor(101))) static void quorate_disable_huge_pages(void) {
  prctl(PR_SET_THP_DISABLE, 1UL, 0UL, 0UL, 0UL);
}

// Relative to the folder of its headers.
#include <../src/static.c>

// Whether the page of `block`, a live allocation, is at most `percent` used and is not being filled.
//
// mimalloc's own test overlooks abandoned pages. It abandons each full page, and takes it back only when the thread
// that filled it frees a block. Large values are freed on a background thread, so their pages stay abandoned.
bool quorate_is_in_sparse_page(const void* block, size_t percent) {
  const mi_page_t* const page = _mi_safe_ptr_page(block);
  if (page == NULL || page->capacity < page->reserved) return false;
  const bool is_first_in_queue = !mi_page_is_abandoned(page) && page->prev == NULL;
  return !is_first_in_queue && 100 * (size_t)page->used <= percent * page->capacity;
}
