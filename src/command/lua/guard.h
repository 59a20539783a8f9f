/*
** Every file of Lua is compiled behind this one (`build.rs`), so that no script can hang or kill the
** process. Lua itself stays as it is: this file counts the work of what takes long inside a single
** instruction, by way of the macros that Lua is written with.
**
** - `lua_lock`, Lua's own hook in each function of its API, takes one from the ledger. Where nothing
**   is left, it raises an error there, again and again: no `pcall` of a script goes on behind it.
** - Loops that no call and no count of instructions interrupts take theirs: chains of colliding keys
**   and strings, searches for the next key or the length of a table, copies and comparisons of long
**   strings, the text of errors. Nothing can be raised there; the next instruction is made to stop.
** - Numbers come out the same on all processors, tables can be locked as in Redis, and what was
**   compiled is never loaded.
*/

#ifndef quorate_guard_h
#define quorate_guard_h

#include <ctype.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define LUA_CORE
#define loslib_c
#define lua_lock(L) quorate_lock(L)
#define lua_unlock(L) ((void)0)
#define luai_threadyield(L) ((void)0)

#include "lua.h"

/* Parts in which strings are built: the same with any C library. */
#undef LUAL_BUFFERSIZE
#define LUAL_BUFFERSIZE 1024

#include "lualib.h"

#include "ldebug.h"
#include "ldo.h"
#include "lfunc.h"
#include "lgc.h"
#include "llex.h"
#include "lmem.h"
#include "lobject.h"
#include "lopcodes.h"
#include "lparser.h"
#include "lstate.h"
#include "lstring.h"
#include "ltable.h"
#include "lundump.h"
#include "lzio.h"

#undef loslib_c

/* As `Meter` in `budget.rs`. Each thread has one. */
struct quorate_ledger {
  long long left;     /* work that is left of the current slice */
  lua_State *current; /* the coroutine that called Lua's API last: the one that runs */
  double (*functions[12])(double);
  double (*pow)(double, double);
  double (*atan2)(double, double);
  int (*refill)(void); /* begins the next slice; 0 if there is none */
  unsigned int (*hash)(const char *, size_t); /* of long strings; NULL: Lua's own */
  unsigned int byte_shifts[2];
  unsigned int coroutine_work;
};

__attribute__((weak, tls_model("initial-exec"))) __thread struct quorate_ledger quorate_lua_ledger;

__attribute__((weak)) struct quorate_ledger *quorate_lua_meter (void) {
  return &quorate_lua_ledger;
}

__attribute__((noinline, cold, unused)) static void quorate_stop_soon (void) {
  lua_State *L = quorate_lua_ledger.current;
  if (!quorate_lua_ledger.refill() && L != NULL) L->hookcount = 1;
}

__attribute__((unused)) static inline int quorate_count (long long work) {
  if (__builtin_expect((quorate_lua_ledger.left -= work) < 0, 0)) quorate_stop_soon();
  return 0;
}

/* For an error of this kind Lua allocates nothing, and calls no handler. */
__attribute__((noinline, cold, unused)) static void quorate_stop (lua_State *L) {
  if (!quorate_lua_ledger.refill() && L->errorJmp != NULL) luaD_throw(L, LUA_ERRMEM);
}

__attribute__((unused)) static inline void quorate_lock (lua_State *L) {
  quorate_lua_ledger.current = L;
  if (__builtin_expect(--quorate_lua_ledger.left < 0, 0)) quorate_stop(L);
}

/* `quorate_in(ltable_c)` is 1 in ltable.c and 0 elsewhere: each file defines such a word as nothing. */
#define quorate_paste_(a, b) a##b
#define quorate_paste(a, b) quorate_paste_(a, b)
#define quorate_in(file) quorate_paste(quorate_in_, file)
enum {
  quorate_in_ = 1,
  quorate_in_lapi_c = 0,
  quorate_in_lbaselib_c = 0,
  quorate_in_lcode_c = 0,
  quorate_in_ldebug_c = 0,
  quorate_in_ldo_c = 0,
  quorate_in_lobject_c = 0,
  quorate_in_ltable_c = 0
};
#define quorate_count_in(file) (quorate_in(file) ? quorate_count(1) : 0)

/*
** Loops
*/

/* Keys that collide; the next key, the length of a table, and making it anew. */
#undef gnext
#define gnext(n) (*(quorate_count(1), &(n)->i_key.nk.next))
#undef ttisnil
#define ttisnil(o) (quorate_count_in(ltable_c), ttype(o) == LUA_TNIL)

/* Strings that collide. */
#undef rawgco2ts
#define rawgco2ts(o) (quorate_count(1), &((o)->ts))

/* Errors look for the name of a variable from the function's beginning, and for a level of calls. */
#undef GET_OPCODE
#define GET_OPCODE(i) \
  (quorate_count_in(ldebug_c), cast(OpCode, ((i)>>POS_OP) & MASK1(SIZE_OP,0)))
#undef f_isLua
#define f_isLua(ci) (quorate_count_in(ldebug_c), !ci_func(ci)->c.isC)
#define luaF_getlocalname quorate_paste(quorate_local_name, lfunc_c)
const char *quorate_local_name (const Proto *f, int number, int pc);
__attribute__((unused)) static const char *quorate_local_namelfunc_c (const Proto *f, int number,
                                                                      int pc) {
  quorate_count(f->sizelocvars);
  return quorate_local_name(f, number, pc);
}

/* A call costs more than another instruction: this stands where each one takes its place, for tests.
   So do its arguments and results, up to 8000 of them. */
#undef condhardstacktests
#define condhardstacktests(x) quorate_count(8)
#undef luaD_checkstack
#define luaD_checkstack(L, n) \
  if ((char *)L->stack_last - (char *)L->top <= (n)*(int)sizeof(TValue)) luaD_growstack(L, n); \
  else quorate_count((n) / 2)
#undef setobjs2s
#define setobjs2s(L, to, from) \
  { if (quorate_in(ldo_c) || quorate_in(lapi_c)) quorate_count(1); setobj(L, to, from); }

/* Variables of functions that a closure may find open. */
#undef ngcotouv
#define ngcotouv(o) (quorate_count(1), &((o)->uv))

/* Tables behind tables, up to 100. */
#define luaH_get quorate_paste(quorate_get, ltable_c)
const TValue *quorate_get (Table *t, const TValue *key);
__attribute__((unused)) static inline const TValue *quorate_getltable_c (Table *t,
                                                                         const TValue *key) {
  quorate_count(2);
  return quorate_get(t, key);
}

/* Jumps that the compiler chains together. */
#undef GETARG_sBx
#define GETARG_sBx(i) (quorate_count_in(lcode_c), GETARG_Bx(i)-MAXARG_sBx)

/* Each character of a script, and a name's search through the functions around it. */
__attribute__((unused)) static inline int quorate_read (lua_State *L) {
  quorate_count(1 + L->nCcalls * L->nCcalls / 4);
  if (__builtin_expect(quorate_lua_ledger.left < 0, 0)) quorate_stop(L);
  return 0;
}
#undef zgetc
#define zgetc(z) \
  (quorate_read((z)->L), ((z)->n--)>0 ? char2int(*(z)->p++) : luaZ_fill(z))

/* A coroutine has a count of instructions of its own, and could end before it is full. */
#undef luai_userstatethread
#define luai_userstatethread(L, L1) ((void)quorate_count(quorate_lua_ledger.coroutine_work))

/*
** Long strings
*/

#define quorate_cached_bytes (256 * 1024)

__attribute__((unused)) static inline void quorate_count_bytes (size_t bytes) {
  if (bytes >= 16)
    quorate_count((long long)(bytes >> quorate_lua_ledger.byte_shifts[bytes > quorate_cached_bytes]));
}

__attribute__((unused)) static inline void *quorate_copy (void *to, const void *from, size_t bytes) {
  quorate_count_bytes(bytes);
  return memcpy(to, from, bytes);
}
#undef memcpy
#define memcpy(to, from, bytes) quorate_copy(to, from, bytes)

__attribute__((unused)) static inline int quorate_compare (const void *a, const void *b, size_t bytes) {
  quorate_count_bytes(bytes);
  return memcmp(a, b, bytes);
}
#undef memcmp
#define memcmp(a, b, bytes) quorate_compare(a, b, bytes)

__attribute__((unused)) static inline size_t quorate_length (const char *text) {
  size_t bytes = strlen(text);
  quorate_count_bytes(bytes);
  return bytes;
}
#undef strlen
#define strlen(text) quorate_length(text)

__attribute__((unused)) static inline size_t quorate_span (const char *text, const char *ends) {
  size_t bytes = strcspn(text, ends);
  quorate_count_bytes(bytes);
  return bytes;
}
#undef strcspn
#define strcspn(text, ends) quorate_span(text, ends)

/* Lua hashes at most 31 bytes of a string, so long keys that differ in a few digits collide, and a
   million of them take hours. Strings of 32 bytes or more are interned here, by a hash of all bytes. */
__attribute__((noinline, unused)) static TString *quorate_intern (lua_State *L, const char *text,
                                                                  size_t bytes) {
  global_State *state = G(L);
  stringtable *strings = &state->strt;
  unsigned int hash = quorate_lua_ledger.hash(text, bytes);
  GCObject **chain = &strings->hash[lmod(hash, strings->size)];
  GCObject *item;
  TString *made;
  quorate_count_bytes(bytes);
  for (item = *chain; item != NULL; item = item->gch.next) {
    TString *known = rawgco2ts(item);
    if (known->tsv.hash != hash || known->tsv.len != bytes) continue;
    if (memcmp(getstr(known), text, bytes) != 0) continue;
    /* Unreachable, but not swept yet: it lives again. */
    if (isdead(state, item)) changewhite(item);
    return known;
  }
  /* Allocating does not collect garbage, so the chain stays as it is. */
  made = (TString *)luaM_malloc(L, sizeof(TString) + bytes + 1);
  *((char *)memcpy(made + 1, text, bytes) + bytes) = '\0';
  made->tsv.next = *chain;
  made->tsv.tt = LUA_TSTRING;
  made->tsv.marked = luaC_white(state);
  made->tsv.reserved = 0;
  made->tsv.hash = hash;
  made->tsv.len = bytes;
  *chain = obj2gco(made);
  if (++strings->nuse > (lu_int32)strings->size) luaS_resize(L, 2 * strings->size);
  return made;
}

#define luaS_newlstr quorate_paste(quorate_string, lstring_c)
TString *quorate_string (lua_State *L, const char *text, size_t bytes);
__attribute__((unused)) static inline TString *quorate_stringlstring_c (lua_State *L, const char *text,
                                                                        size_t bytes) {
  if (bytes >= 32 && quorate_lua_ledger.hash != NULL) return quorate_intern(L, text, bytes);
  return quorate_string(L, text, bytes);
}

/* By bytes, whatever the locale. */
__attribute__((unused)) static int quorate_order (const char *a, const char *b) {
  const char *from = a;
  while (*a != '\0' && *a == *b) { a++; b++; }
  quorate_count(1 + (a - from) / 4);
  return (int)(unsigned char)*a - (int)(unsigned char)*b;
}
#undef strcoll
#define strcoll(a, b) quorate_order(a, b)

#undef isspace
#define isspace(c) \
  ((quorate_in(lobject_c) || quorate_in(lbaselib_c) ? quorate_count(1) : 0), (isspace)(c))

/*
** Numbers
*/

__attribute__((unused)) static double quorate_read_number (const char *text, char **end) {
  quorate_count((long long)(strlen)(text) / 4);
  return strtod(text, end);
}
#undef lua_str2number
#define lua_str2number(text, end) quorate_read_number(text, end)

__attribute__((unused)) static unsigned long quorate_read_digits (const char *text, char **end, int base) {
  quorate_count((long long)(strlen)(text) / 4);
  return strtoul(text, end, base);
}
#undef strtoul
#define strtoul(text, end, base) quorate_read_digits(text, end, base)

/* What `%.14g` gives; whole numbers, which most are, in a tenth of the time. */
__attribute__((unused)) static void quorate_write_number (char *text, double number) {
  if (number > -1e14 && number < 1e14 && number == (double)(long long)number
      && !(number == 0 && signbit(number))) {
    char digits[16];
    int count = 0;
    unsigned long long rest = (unsigned long long)(number < 0 ? -number : number);
    do { digits[count++] = (char)('0' + rest % 10); rest /= 10; } while (rest != 0);
    if (number < 0) *text++ = '-';
    while (count > 0) *text++ = digits[--count];
    *text = '\0';
  }
  else {
    quorate_count(50);
    sprintf(text, LUA_NUMBER_FMT, number);
  }
}
#undef lua_number2str
#define lua_number2str(text, number) quorate_write_number(text, number)

/* For `string.format` and the addresses of tables. */
#undef sprintf
#define sprintf(...) (quorate_count(30), (sprintf)(__VA_ARGS__))

/* `tostring` shows an address as if it were in the first region of `arena.rs`. */
__attribute__((unused)) static const void *quorate_address (lua_State *L, int index) {
  size_t address = (size_t)lua_topointer(L, index);
  return address == 0 ? NULL : (const void *)(0x1000000000 | (address & 0xFFFFFFFF));
}
#define lua_topointer quorate_paste(quorate_address, lbaselib_c)
#define quorate_addresslbaselib_c lua_topointer

/* The C library's functions choose their way by the processor, and differ in the last bit. */
#define pow(a, b) quorate_lua_ledger.pow(a, b)
#define atan2(a, b) quorate_lua_ledger.atan2(a, b)
#define sin(a) quorate_lua_ledger.functions[0](a)
#define cos(a) quorate_lua_ledger.functions[1](a)
#define tan(a) quorate_lua_ledger.functions[2](a)
#define asin(a) quorate_lua_ledger.functions[3](a)
#define acos(a) quorate_lua_ledger.functions[4](a)
#define atan(a) quorate_lua_ledger.functions[5](a)
#define sinh(a) quorate_lua_ledger.functions[6](a)
#define cosh(a) quorate_lua_ledger.functions[7](a)
#define tanh(a) quorate_lua_ledger.functions[8](a)
#define exp(a) quorate_lua_ledger.functions[9](a)
#define log(a) quorate_lua_ledger.functions[10](a)
#define log10(a) quorate_lua_ledger.functions[11](a)

/*
** Locked tables: a bit of `marked` that the collector leaves alone.
*/

#define quorate_locked 0x80

__attribute__((unused)) static inline void quorate_check_lock (lua_State *L, const Table *t) {
  quorate_count(2);
  if (__builtin_expect(t->marked & quorate_locked, 0))
    luaG_runerror(L, "Attempt to modify a readonly table");
}

#define luaH_set quorate_paste(quorate_set, ltable_c)
TValue *quorate_set (lua_State *L, Table *t, const TValue *key);
__attribute__((unused)) static inline TValue *quorate_setltable_c (lua_State *L, Table *t,
                                                                   const TValue *key) {
  quorate_check_lock(L, t);
  return quorate_set(L, t, key);
}

#define luaH_setnum quorate_paste(quorate_set_number, ltable_c)
TValue *quorate_set_number (lua_State *L, Table *t, int key);
__attribute__((unused)) static inline TValue *quorate_set_numberltable_c (lua_State *L, Table *t,
                                                                          int key) {
  quorate_check_lock(L, t);
  return quorate_set_number(L, t, key);
}

/*
** What was compiled elsewhere could do anything: it is read as text, and is none.
*/

#define luaU_undump quorate_paste(quorate_undump, lundump_c)
#define quorate_undumplundump_c luaY_parser

#endif
