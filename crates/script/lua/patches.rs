//! Patches to Lua 5.1.5. The `kontiki_` functions that they call are in `kontiki.c`.

/// A replacement of text that occurs exactly once in a file.
pub struct Patch {
    pub file: &'static str,
    pub old: &'static str,
    pub new: String,
}

/// Returns all patches, in the order in which they apply.
pub fn all() -> Vec<Patch> {
    [security(), strings(), frozen_tables(), fuel(), memory()].into_iter().flatten().collect()
}

fn replace(file: &'static str, old: &'static str, new: &str) -> Patch {
    Patch { file, old, new: new.to_owned() }
}

fn before(file: &'static str, old: &'static str, code: &str) -> Patch {
    Patch { file, old, new: format!("{code} {old}") }
}

fn after(file: &'static str, old: &'static str, code: &str) -> Patch {
    Patch { file, old, new: format!("{old} {code}") }
}

/// Fixes the known memory safety flaws (`docs/operate/security.md`).
fn security() -> Vec<Patch> {
    vec![
        // Bytecode is trusted by the VM. Every way to load a chunk passes here.
        replace("ldo.c", "((c == LUA_SIGNATURE[0]) ? luaU_undump : luaY_parser)", "luaY_parser"),
        // CVE-2025-49844: the chunk name stays on the stack, so the collector cannot free it.
        replace("lparser.c", "z, luaS_new(L, name));", "z, kontiki_push_chunk_name(L, name));"),
        before("lparser.c", "return funcstate.f;", "L->top--;"),
        // CVE-2025-46817: index arithmetic that overflows an `int`.
        replace(
            "lbaselib.c",
            "n = e - i + 1;",
            "n = (long long)e - i < LUAI_MAXCSTACK ? e - i + 1 : 0;",
        ),
        replace("ltable.c", "cast(unsigned int, key-1)", "cast(unsigned int, key) - 1u"),
        // CVE-2025-46819: the lexer counts the `=` of a long bracket in an `int`.
        replace("llex.c", "b->buffsize >= MAX_SIZET/2", "b->buffsize >= MAX_INT/4"),
    ]
}

/// Makes interning linear for similar strings, and `string.rep` linear in its result.
fn strings() -> Vec<Patch> {
    vec![
        // Lua's own loop then hashes every byte, as in Redis, so `pairs` has the same order there.
        replace("lstring.c", "size_t step = (l>>5)+1;", "size_t step = 1;"),
        replace("lstring.c", "for (l1=l;", "for (l1=kontiki_hash_tail(str, l, &h);"),
        replace(
            "lstring.c",
            "if (ts->tsv.len == l &&",
            "if (ts->tsv.hash == h && ts->tsv.len == l &&",
        ),
        replace("lstrlib.c", "{\"rep\", str_rep}", "{\"rep\", kontiki_rep}"),
    ]
}

/// Adds read-only tables. Every write to an existing table passes one of these four functions.
fn frozen_tables() -> Vec<Patch> {
    vec![
        after("lobject.h", "lu_byte lsizenode;", "lu_byte frozen;"),
        after("ltable.c", "t->metatable = NULL;", "t->frozen = 0;"),
        before("lvm.c", "TValue *oldval = luaH_set(L, h, key);", "kontiki_check_writable(L, h);"),
        before(
            "lapi.c",
            "setobj2t(L, luaH_set(L, hvalue(t), L->top-2)",
            "kontiki_check_writable(L, hvalue(t));",
        ),
        before(
            "lapi.c",
            "setobj2t(L, luaH_setnum(L, hvalue(o), n)",
            "kontiki_check_writable(L, hvalue(o));",
        ),
        before("lapi.c", "hvalue(obj)->metatable = mt;", "kontiki_check_writable(L, hvalue(obj));"),
    ]
}

/// Charges fuel wherever the work is not constant, and polls in every loop that is not linear.
fn fuel() -> Vec<Patch> {
    const STEP: &str = "kontiki_step(L);";
    vec![
        // The VM.
        before(
            "lvm.c",
            "if ((L->hookmask & (LUA_MASKLINE | LUA_MASKCOUNT)) &&",
            "if (--kontiki_fuel < 0) Protect(kontiki_poll(L));",
        ),
        before("lvm.c", "int temp = strcoll(l, r);", "kontiki_fuel -= 1 + ll / KONTIKI_BYTES;"),
        before(
            "lvm.c",
            "if (ttisstring(obj) && luaO_str2d(",
            "if (ttisstring(obj)) kontiki_fuel -= tsvalue(obj)->len;",
        ),
        before("lvm.c", "if (b == LUA_MULTRET) {", "kontiki_fuel -= n;"),
        after("ldo.c", "wanted = ci->nresults;", "kontiki_fuel -= L->top - firstResult;"),
        // An error message can cost a pass over the function's code.
        after("ldo.c", "void luaD_throw (lua_State *L, int errcode) {", "kontiki_fuel = -1;"),
        // Strings. A caller that gets a string's bytes may read all of them.
        after("lstring.c", "TString *ts = rawgco2ts(o);", "kontiki_fuel -= 1 + l / KONTIKI_BYTES;"),
        before(
            "lapi.c",
            "if (len != NULL) *len = tsvalue(o)->len;",
            "kontiki_fuel -= tsvalue(o)->len / KONTIKI_BYTES;",
        ),
        after("lauxlib.c", "luaL_prepbuffer (luaL_Buffer *B) {", "kontiki_step(B->L);"),
        // Tables: collision chains, runs of empty slots, and rehashing.
        replace(
            "ltable.c",
            "#define hashpow2(t,n)",
            "#undef gnext\n#define gnext(n) (*kontiki_chain(n))\n#define hashpow2(t,n)",
        ),
        before("ltable.c", "if (!ttisnil(&t->array[i])) {  /* a non-nil", "kontiki_fuel--;"),
        before("ltable.c", "if (!ttisnil(gval(gnode(t, i)))) {", "kontiki_fuel--;"),
        after("ltable.c", "Node *nold = t->node;", "kontiki_fuel -= oldasize + sizenode(t);"),
        after("ltable.c", "Node *old = nold+i;", "if (kontiki_abandons_rehash(oldhsize)) break;"),
        after(
            "ltable.c",
            "luaM_freearray(L, nold, twoto(oldhsize), Node);",
            "if (i >= 0) kontiki_interrupt(L);",
        ),
        // The table library. Its callbacks may be C functions, which never enter the VM.
        before("ltablib.c", "lua_rawgeti(L, 1, i);  /* 2nd argument */", STEP),
        before("ltablib.c", "lua_pushvalue(L, -3);  /* key */", STEP),
        before("ltablib.c", "lua_pop(L, 1);  /* remove value */", STEP),
        before("ltablib.c", "lua_rawgeti(L, 1, i-1);", STEP),
        before("ltablib.c", "lua_rawgeti(L, 1, pos+1);", STEP),
        after("ltablib.c", "luaL_Buffer *b, int i) {", STEP),
        after("ltablib.c", "sort_comp (lua_State *L, int a, int b) {", STEP),
        // The compiler, whose jump lists are quadratic.
        after("llex.c", "void luaX_next (LexState *ls) {", "kontiki_step(ls->L);"),
        after("lcode.c", "getjump (FuncState *fs, int pc) {", "kontiki_fuel--;"),
        // The collector, which cannot be interrupted, and so must not search long strings.
        replace("lgc.c", "(strchr(svalue(mode), 'k') != NULL)", "kontiki_has_mode(mode, 'k')"),
        replace("lgc.c", "(strchr(svalue(mode), 'v') != NULL)", "kontiki_has_mode(mode, 'v')"),
        after("lgc.c", "static l_mem singlestep (lua_State *L) {", "kontiki_fuel--;"),
        after(
            "lgc.c",
            "markroot (lua_State *L) {",
            "kontiki_fuel -= G(L)->totalbytes / KONTIKI_BYTES;",
        ),
    ]
}

/// Reports the heap's growth to the host, and keeps garbage from filling the limit.
fn memory() -> Vec<Patch> {
    vec![
        before(
            "lmem.c",
            "block = (*g->frealloc)(g->ud, block, osize, nsize);",
            "if (nsize > osize) kontiki_reserve(L, nsize - osize);",
        ),
        // The collector resizes the string table, and must not throw.
        before(
            "lstring.c",
            "newhash = luaM_newvector(",
            "if (!kontiki_fits(L, newsize * sizeof(GCObject *))) return;",
        ),
        // `mlua` panics in places if it gets no stack space. Its references are slots of a thread
        // without frames, which must hold more than one call's arguments.
        replace(
            "lapi.c",
            "(L->top - L->base + size) > LUAI_MAXCSTACK)",
            "(L->ci != L->base_ci && L->top - L->base + size > LUAI_MAXCSTACK))",
        ),
        replace(
            "lapi.c",
            "(luaD_rawrunprotected(L, &growstack, &size) == 0)",
            "kontiki_run_unrefused(L, &growstack, &size)",
        ),
        after("lgc.c", "void luaC_step (lua_State *L) {", "if (kontiki_postpones_step()) return;"),
        // A step does the same work after one large allocation as after a small one, so garbage
        // made of large strings outruns the collector. Make the work proportional.
        replace(
            "lgc.c",
            "g->gcdept += g->totalbytes - g->GCthreshold;",
            "if (g->totalbytes > g->GCthreshold) lim += 2 * (g->totalbytes - g->GCthreshold);",
        ),
        replace("lgc.c", "(g->estimate/100) * g->gcpause", "kontiki_threshold(g->estimate)"),
    ]
}
