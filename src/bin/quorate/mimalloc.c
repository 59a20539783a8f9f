// mimalloc, with one addition that needs its internal types.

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
