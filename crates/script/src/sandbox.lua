-- The global environment of scripts. Runs once per interpreter. `host` holds the functions implemented in Rust.
--
-- Scripts share the interpreter, so every table that they can reach from here is frozen, metatables included.
local host = ...

local freeze, assign, text_of = host.freeze, host.assign, host.text_of
local error, type, tostring, select = error, type, tostring, select
local raw_pcall, raw_xpcall, raw_resume, raw_collect = pcall, xpcall, coroutine.resume, collectgarbage

-- An allowlist. It omits `getfenv`, `setfenv` and `newproxy`, which expose other scripts and finalizers.
local globals = { _VERSION = _VERSION }
for _, name in ipairs {
  'assert', 'error', 'gcinfo', 'getmetatable', 'ipairs', 'load', 'loadstring', 'next', 'pairs', 'rawequal', 'rawget',
  'rawset', 'select', 'setmetatable', 'tonumber', 'tostring', 'type', 'unpack',
} do globals[name] = _G[name] end

-- Rust raises errors as userdata. Convert them to their messages before a script sees them.
local function caught(ok, ...)
  if ok then return true, ... end
  local value = ...
  if type(value) == 'userdata' or type(value) == 'table' then value = text_of(value) end
  return false, value
end

function globals.pcall(...) return caught(raw_pcall(...)) end

function globals.xpcall(call, handler)
  return caught(raw_xpcall(call, function(value)
    if type(value) == 'userdata' then value = text_of(value) end
    return handler(value)
  end))
end

function coroutine.resume(...) return caught(raw_resume(...)) end

function globals.collectgarbage(what, ...)
  -- Ignore options that change the collector's settings, which would outlive the script.
  if what == 'count' or what == 'collect' or what == 'step' or what == nil then
    return raw_collect(what, ...)
  end
  return 0
end

-- `call`, `pcall` and other fallible functions are written in Rust, so that errors point at the calling line.
local redis = host.redis
redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_ALL = 0, 1, 3
redis.REPL_SLAVE, redis.REPL_REPLICA = 2, 2

local function reply(tag, text, ...)
  if type(text) ~= 'string' or select('#', ...) > 0 then
    return { err = 'ERR wrong number or type of arguments' }
  end
  return { [tag] = text }
end

function redis.status_reply(...) return reply('ok', ...) end

function redis.error_reply(...)
  local made = reply('err', ...)
  local text = host.until_zero(made.err)
  if text:sub(1, 1) == '-' then
    made.err = text:sub(2)
  elseif not text:find(' ', 1, true) then
    made.err = 'ERR ' .. text
  else
    made.err = text
  end
  return made
end

function redis.replicate_commands() return true end
function redis.breakpoint() return false end
function redis.debug() end

globals.redis = freeze(redis)
globals.server = redis -- Valkey's name for it.
globals.os = freeze { clock = host.clock }
for name, replacements in pairs {
  string = host.libraries.patterns, math = host.libraries.random, table = {}, coroutine = {},
} do
  for key, value in pairs(replacements) do _G[name][key] = value end
  globals[name] = freeze(_G[name])
end
for _, name in ipairs { 'bit', 'cjson', 'cmsgpack', 'struct' } do
  globals[name] = freeze(host.libraries[name])
end
freeze(getmetatable(''))

local strict = freeze {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
}

-- Freezes a table, and makes reading a missing key an error.
local function seal(names) return freeze(setmetatable(names, strict)) end

globals._G = globals
seal(globals)

-- Installs the per-invocation state, and returns the function to call.
local function prepare(script, keys, args)
  assign(globals, 'KEYS', keys)
  assign(globals, 'ARGV', args)
  return script
end

return globals, prepare, seal
