/*
 * Lua 5.1 as one translation unit, and the functions that its patches call (patches.rs).
 *
 * Time is metered as fuel. Work is charged wherever it happens; the host is polled only where Lua
 * may raise an error. Once the host has stopped a script the fuel stays negative, so no further
 * instruction runs, whatever handlers the script has installed.
 *
 * src/vm.rs is the Rust side of this file.
 */

#define luaall_c
#define LUA_CORE

#include <stdint.h>
#include <string.h>

#include "lua.h"

#include "lauxlib.h"
#include "ldebug.h"
#include "ldo.h"
#include "lgc.h"
#include "lobject.h"
#include "lstate.h"
#include "lstring.h"
#include "ltable.h"

/* The limits of the running script. Mirrored by `Host` in src/vm.rs. */
typedef struct {
  const void *context;
  /* The heap size up to which `grow` need not be called. */
  const size_t *heap_granted;
  /* The heap size that `grow` will never exceed. */
  size_t heap_max;
  /* Refuels, or returns 0 if the script has to stop. */
  int (*poll)(const void *context);
  /* Returns whether the heap may reach this size. If not, the script has to stop. */
  int (*grow)(const void *context, size_t heap);
} kontiki_Host;

/* An interpreter stays on its thread. The table lookups that charge fuel have no `lua_State`. */
#define KONTIKI_LOCAL static __thread __attribute__((tls_model("initial-exec")))

KONTIKI_LOCAL const kontiki_Host *kontiki_host;
KONTIKI_LOCAL ptrdiff_t kontiki_fuel;
KONTIKI_LOCAL int kontiki_is_unrefused;
KONTIKI_LOCAL int kontiki_is_infallible;
KONTIKI_LOCAL int kontiki_owes_step;

void kontiki_attach(const kontiki_Host *host) {
  kontiki_host = host;
}

/* ---- Fuel ---- */

/* Bytes of a string that cost as much as one instruction. */
#define KONTIKI_BYTES 16

void kontiki_refuel(ptrdiff_t fuel) {
  kontiki_fuel = fuel;
}

/* Charges fuel and returns what is left. */
ptrdiff_t kontiki_spend(ptrdiff_t fuel) {
  return kontiki_fuel -= fuel;
}

static int kontiki_is_stopped(void) {
  return kontiki_host != NULL && !kontiki_host->poll(kontiki_host->context);
}

static void kontiki_interrupt(lua_State *L) {
  luaG_runerror(L, "stopped");
}

static void kontiki_poll(lua_State *L) {
  if (kontiki_is_stopped()) kontiki_interrupt(L);
}

static void kontiki_step(lua_State *L) {
  if (--kontiki_fuel < 0) kontiki_poll(L);
}

static inline Node **kontiki_chain(Node *node) {
  kontiki_fuel--;
  return &node->i_key.nk.next;
}

/*
 * Rehashing is quadratic if all keys collide at the new size. Abandoning it loses entries, which
 * the stopped script cannot observe. The sandbox's own tables are too small to be affected.
 */
static int kontiki_abandons_rehash(int log2_nodes) {
  return log2_nodes >= 12 && kontiki_fuel < 0 && kontiki_is_stopped();
}

/* Looks for a letter at the start of a `__mode` string. */
static int kontiki_has_mode(const TValue *mode, int letter) {
  return memchr(svalue(mode), letter, strnlen(svalue(mode), 64)) != NULL;
}

/* ---- Memory ---- */

static int kontiki_fits(lua_State *L, size_t growth) {
  size_t heap = G(L)->totalbytes + growth;
  if (kontiki_host == NULL || heap <= *kontiki_host->heap_granted) return 1;
  return kontiki_host->grow(kontiki_host->context, heap);
}

/*
 * Accounts for an allocation. Beyond the limit the script stops at the next poll. Until then small
 * allocations succeed: `mlua` makes some outside protected calls, and the error needs some.
 */
static void kontiki_reserve(lua_State *L, size_t growth) {
  if (!kontiki_fits(L, growth) && growth >= 64 * 1024 && !kontiki_is_unrefused &&
      !kontiki_is_infallible)
    luaD_throw(L, LUA_ERRMEM);
}

/* Runs a function whose allocations count, but succeed. Returns whether it raised no error. */
static int kontiki_run_unrefused(lua_State *L, Pfunc function, void *argument) {
  int status;
  kontiki_is_unrefused = 1;
  status = luaD_rawrunprotected(L, function, argument);
  kontiki_is_unrefused = 0;
  return status == 0;
}

/*
 * Begins a section whose allocations raise no error: they count but succeed, and the collector, which
 * may call finalizers, waits. Returns 0 instead while the collector has to catch up.
 */
int kontiki_begin_infallible(void) {
  if (kontiki_owes_step || kontiki_is_infallible) return 0;
  return kontiki_is_infallible = 1;
}

void kontiki_end_infallible(void) {
  kontiki_is_infallible = 0;
}

static int kontiki_postpones_step(void) {
  return kontiki_owes_step = kontiki_is_infallible;
}

/*
 * Returns the heap size at which the next collection starts: twice the live size, but earlier near
 * the limit, since Lua 5.1 cannot collect when an allocation fails.
 */
static lu_mem kontiki_threshold(lu_mem live) {
  lu_mem pause = live;
  if (kontiki_host != NULL) {
    lu_mem room = kontiki_host->heap_max > live ? kontiki_host->heap_max - live : 0;
    if (pause > room / 4) pause = room / 4;
    if (pause < live / 32) pause = live / 32;
  }
  return live + pause;
}

/* ---- Strings ---- */

/* The length of the prefix that Lua's bytewise hash covers. */
#define KONTIKI_HASH_PREFIX 256

/* Mixes what follows the prefix into `hash`, a word at a time. Returns the length that is left. */
static size_t kontiki_hash_tail(const char *text, size_t length, unsigned int *hash) {
  uint64_t state = *hash, word;
  kontiki_fuel -= length / KONTIKI_BYTES;
  while (length > KONTIKI_HASH_PREFIX) {
    length -= sizeof word;
    memcpy(&word, text + length, sizeof word);
    state = (state ^ word) * 0x9e3779b97f4a7c15u;
    state ^= state >> 32;
  }
  *hash = (unsigned int)state;
  return length;
}

/* Anchors a chunk's name on the stack. It is truncated, since every error copies it. */
static TString *kontiki_push_chunk_name(lua_State *L, const char *name) {
  TString *anchored = luaS_newlstr(L, name, strnlen(name, 1024));
  setsvalue2s(L, L->top, anchored);
  incr_top(L);
  return anchored;
}

/* `string.rep`: reserves the whole result first, and fills it by doubling. */
static int kontiki_rep(lua_State *L) {
  size_t length, total, filled;
  const char *text = luaL_checklstring(L, 1, &length);
  int count = luaL_checkint(L, 2);
  char *buffer;
  if (count <= 0 || length == 0) {
    lua_pushliteral(L, "");
    return 1;
  }
  if (length > MAX_SIZET / 2 / (size_t)count) luaM_toobig(L);
  total = length * (size_t)count;
  /* A collection shrinks the buffer, so it has to come first. */
  luaC_checkGC(L);
  buffer = luaZ_openspace(L, &G(L)->buff, total);
  memcpy(buffer, text, length);
  for (filled = length; filled < total; filled *= 2)
    memcpy(buffer + filled, buffer, filled < total - filled ? filled : total - filled);
  setsvalue2s(L, L->top, luaS_newlstr(L, buffer, total));
  incr_top(L);
  return 1;
}

/* ---- Read-only tables ---- */

static void kontiki_check_writable(lua_State *L, const Table *table) {
  if (table->frozen) luaG_runerror(L, "Attempt to modify a readonly table");
}

/* `freeze(table)`: makes a table permanently read-only, and returns it. */
int kontiki_freeze(lua_State *L) {
  luaL_checktype(L, 1, LUA_TTABLE);
  hvalue(L->base)->frozen = 1;
  lua_settop(L, 1);
  return 1;
}

/* `assign(table, key, value)`: `rawset` that also writes to a read-only table. */
int kontiki_assign(lua_State *L) {
  luaL_checktype(L, 1, LUA_TTABLE);
  lua_settop(L, 3);
  setobj2t(L, luaH_set(L, hvalue(L->base), L->base + 1), L->base + 2);
  luaC_barriert(L, hvalue(L->base), L->base + 2);
  return 0;
}

/* ---- Lua ---- */

#include "lapi.c"
#include "lcode.c"
#include "ldebug.c"
#include "ldo.c"
#include "ldump.c"
#include "lfunc.c"
#include "lgc.c"
#include "llex.c"
#include "lmem.c"
#include "lobject.c"
#include "lopcodes.c"
#include "lparser.c"
#include "lstate.c"
#include "lstring.c"
#include "ltable.c"
#include "ltm.c"
#include "lundump.c"
#include "lvm.c"
#include "lzio.c"

#include "lauxlib.c"
#include "lbaselib.c"
#include "lmathlib.c"
#include "lstrlib.c"
#include "ltablib.c"

/* The libraries that reach the operating system are left out. `mlua` links to their openers. */
#define KONTIKI_OMIT(name) \
  int luaopen_##name(lua_State *L) { return luaL_error(L, "library '" #name "' is not built"); }

KONTIKI_OMIT(debug)
KONTIKI_OMIT(io)
KONTIKI_OMIT(os)
KONTIKI_OMIT(package)
