-- The environment of function libraries. Runs once per interpreter, after the sandbox.
--
-- While a library is loading, its only global is `redis` (or `server`), to register its functions. The functions
-- get the same globals as scripts, except KEYS and ARGV: keys and arguments are passed as parameters.
local host, globals, prepare_script, seal = ...

local freeze = host.freeze
local error, type, tostring, next = error, type, tostring, next
local select, insert = select, table.insert

local function copy(real)
  local made = {}
  for key, value in next, real do made[key] = value end
  return made
end

local redis = copy(host.redis)
redis.replicate_commands, redis.breakpoint, redis.debug = nil, nil, nil
local seen = copy(globals)
seen.redis, seen.server, seen._G = freeze(redis), redis, seen
seal(seen)

-- The libraries' environment: a proxy for `seen`, or for `seen_first` while a library is loading.
local forward = {}
local env = freeze(setmetatable({}, forward))

-- The functions registered so far by the library that is loading, or nil.
local found

local function refuse(text) error({ err = 'ERR ' .. text }, 0) end

local function is_text(value) return type(value) == 'string' or type(value) == 'number' end

local function flags_of(names)
  local flags, at = {}, 1
  while names[at] ~= nil do
    local flag = is_text(names[at]) and host.flag(tostring(names[at]))
    if not flag then refuse('unknown flag given') end
    flags[flag] = true
    at = at + 1
  end
  local bits = 0
  for flag in next, flags do bits = bits + flag end
  return bits
end

local function named(arguments)
  if type(arguments) ~= 'table' then
    refuse('calling redis.register_function with a single argument is only applicable to Lua table ' ..
      '(representing named arguments).')
  end
  local made = { flags = 0 }
  for key, value in next, arguments do
    if not is_text(key) then
      refuse('named argument key given to redis.register_function is not a string')
    end
    key = tostring(key):lower()
    if key == 'function_name' or key == 'description' then
      if not is_text(value) then
        refuse(key .. ' argument given to redis.register_function must be a string')
      end
      made[key] = tostring(value)
    elseif key == 'callback' then
      if type(value) ~= 'function' then
        refuse('callback argument given to redis.register_function must be a function')
      end
      made.callback = value
    elseif key == 'flags' then
      if type(value) ~= 'table' then
        refuse('flags argument to redis.register_function must be a table representing function flags')
      end
      made.flags = flags_of(value)
    else
      refuse('unknown argument given to redis.register_function')
    end
  end
  if not made.function_name then
    refuse('redis.register_function must get a function name argument')
  end
  if not made.callback then refuse('redis.register_function must get a callback argument') end
  return made
end

local function by_place(name, callback)
  if not is_text(name) then
    refuse('first argument to redis.register_function must be a string')
  end
  if type(callback) ~= 'function' then
    refuse('second argument to redis.register_function must be a function')
  end
  return { function_name = tostring(name), callback = callback, flags = 0 }
end

local function register_function(...)
  local count = select('#', ...)
  if not found then
    refuse('redis.register_function can only be called on FUNCTION LOAD command')
  end
  if count < 1 or count > 2 then
    refuse('wrong number of arguments to redis.register_function')
  end
  local made = count == 1 and named(...) or by_place(...)
  if not host.is_name(made.function_name) then refuse(host.bad_name) end
  for _, other in next, found do
    if other.function_name == made.function_name then
      refuse('Function already exists in the library')
    end
  end
  insert(found, made)
end

local registering = { register_function = register_function }
for name, value in next, host.redis do
  if name == 'log' or name:find('^LOG_') or name:find('^REDIS_VERSION') then
    registering[name] = value
  end
end
local seen_first = seal { redis = seal(registering), server = registering }

-- Both functions set all the state that they depend on, since an earlier run may have been stopped at any point.
local function prepare_load(chunk, registered)
  prepare_script()
  found, forward.__index = registered, seen_first
  return function() return chunk() end
end

local function prepare_call(callback, keys, args)
  -- A chunk from `loadstring` gets the scripts' environment, so prepare that too.
  prepare_script()
  found, forward.__index = nil, seen
  return function() return callback(keys, args) end
end

return env, prepare_load, prepare_call
