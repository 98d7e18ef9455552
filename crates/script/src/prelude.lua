-- Runs before each script: adds Redis's extensions, and removes functions that could hang or escape the sandbox.
-- `host` holds the functions that are implemented in Rust.
local host = ...

local check_time, search, error_message = host.check_time, host.search, host.error_message
local raw_pcall, raw_load, raw_error = pcall, loadstring, error
local sub, byte, concat, type, select = string.sub, string.byte, table.concat, type, select
local tonumber, tostring, rawget, min, max, modf = tonumber, tostring, rawget, math.min, math.max, math.modf

-- The more memory a script has, the longer an instruction can take, and a dozen instructions can fill the memory. So
-- a full garbage collection runs whenever memory use doubles, and a sentinel's finalizer then makes the host adjust
-- the interval between deadline checks.
local newproxy, sentinel = newproxy, setmetatable({}, { __mode = "v" })
local prototype = newproxy(true)

local function create_sentinel()
  sentinel[1] = newproxy(prototype)
end

local function adjust_interval()
  -- These locals overwrite stale copies of the sentinel on the stack, which would keep it alive.
  local _, _, _, _, _, _, _, _
  host.adjust_interval()
end

local function watch_memory()
  create_sentinel()
  adjust_interval()
end

getmetatable(prototype).__gc = watch_memory
collectgarbage("setstepmul", 0)

-- Call this after catching any error: it may be a timeout, or may have aborted the sentinel's finalizer.
local function enforce_limits()
  check_time()
  if not sentinel[1] then
    watch_memory()
  end
end

-- Re-raises a timeout, so that `pcall` can't suppress it, and converts the host's errors from userdata to text.
local function finish_pcall(ok, ...)
  enforce_limits()
  if not ok then
    return ok, error_message((...))
  end
  return ok, ...
end

-- Redis's `pcall` returns the text of an error reply, whereas its `xpcall` returns the table.
local function unwrap_error_reply(ok, ...)
  if not ok and type((...)) == "table" and type(rawget((...), "err")) == "string" then
    return ok, rawget((...), "err")
  end
  return ok, ...
end

function pcall(...)
  return unwrap_error_reply(finish_pcall(raw_pcall(...)))
end

-- Runs the handler after unwinding. The standard `xpcall` runs it earlier, where an endless loop can't be stopped.
local function run_handler(handler, ok, ...)
  if ok then
    return ok, ...
  end
  return ok, handler(...)
end

function xpcall(f, handler)
  return run_handler(handler, finish_pcall(raw_pcall(f)))
end

-- The traceback of a host error searches all tables among the interpreter's globals, which can take hours.
-- So the interpreter gets an empty table, and scripts never see it.
local globals, hidden_globals = _G, {}
local raw_getfenv, raw_setfenv, rawequal = getfenv, setfenv, rawequal
raw_setfenv(0, hidden_globals)

-- Adjusts a stack level to skip `pcall`, the function that calls it, and that function's native wrapper.
local function caller_level(target)
  local level = tonumber(target)
  return level and level >= 1 and level + 3 or target
end

getfenv = host.wrap_native("getfenv", function(target)
  local ok, environment = raw_pcall(raw_getfenv, caller_level(target == nil and 1 or target))
  return ok, rawequal(environment, hidden_globals) and globals or environment
end)

setfenv = host.wrap_native("setfenv", function(target, environment)
  if tonumber(target) == 0 and type(environment) == "table" then
    globals = environment
    return true
  end
  local ok, result = raw_pcall(raw_setfenv, caller_level(target), environment)
  return ok, result
end)

function loadstring(text, name)
  local max_bytes = host.max_source_bytes
  -- Reject bytecode, which could corrupt the interpreter.
  if type(text) ~= "string" or byte(text) == 27 then
    return nil, "loadstring takes the text of a program"
  elseif #text > max_bytes then
    return nil, "the program has more than " .. max_bytes .. " bytes: split it, or pass data as JSON"
  end
  local program, err = raw_load(text, type(name) == "string" and sub(name, 1, max_bytes) or name)
  enforce_limits()
  if not program then
    return nil, error_message(err)
  end
  return raw_setfenv(program, globals)
end

-- The standard pattern matcher can take hours on a short string and can't be interrupted, so the functions below
-- use the host's `search` instead.

-- Returns the captures of a search, or the whole match if the pattern has none.
local function captures(text, first, last, ...)
  if not first then
    return nil
  elseif select("#", ...) == 0 then
    return sub(text, first, last)
  end
  return ...
end

local function bad_argument(value, position, name, expected)
  raw_error("bad argument #" .. position .. " to '" .. name .. "' (" .. expected .. " expected, got " .. type(value) .. ")", 4)
end

local function string_argument(value, position, name)
  if type(value) ~= "string" and type(value) ~= "number" then
    bad_argument(value, position, name, "string")
  end
  return value .. ""
end

-- Returns nil if the argument is omitted.
local function integer_argument(value, position, name)
  if value == nil then
    return nil
  end
  local number = tonumber(value) or bad_argument(value, position, name, "number")
  return number ~= number and 0 or (modf(max(-2 ^ 53, min(number, 2 ^ 53))))
end

-- Clamps the start of a search to the end of the text.
local function clamp_start(text, init)
  return min(init or 1, #text + 1)
end

function string.find(text, pattern, init, is_plain)
  text, pattern = string_argument(text, 1, "find"), string_argument(pattern, 2, "find")
  init = clamp_start(text, integer_argument(init, 3, "find"))
  -- As in Lua, a pattern without these special characters is plain text, even if it contains ")".
  is_plain = is_plain or not search(pattern, "[%^%$%*%+%?%.%(%[%%%-]", 1, false)
  return search(text, pattern, init, is_plain and true or false)
end

function string.match(text, pattern, init)
  text, pattern = string_argument(text, 1, "match"), string_argument(pattern, 2, "match")
  init = clamp_start(text, integer_argument(init, 3, "match"))
  return captures(text, search(text, pattern, init, false))
end

function string.gmatch(text, pattern)
  text, pattern = string_argument(text, 1, "gmatch"), string_argument(pattern, 2, "gmatch")
  -- In `gmatch`, a leading "^" is a literal, not an anchor.
  if sub(pattern, 1, 1) == "^" then
    pattern = "%" .. pattern
  end
  local position = 1
  local function step(first, last, ...)
    if first then
      position = last >= first and last + 1 or first + 1
    end
    return captures(text, first, last, ...)
  end
  return function()
    return step(search(text, pattern, position, false))
  end
end

-- Expands %1 to %9 in a replacement to the captures, and %0 to the whole match.
local function expand_captures(replacement, full_match, ...)
  local parts, position = {}, 1
  while true do
    local percent = search(replacement, "%", position, true)
    if not percent then
      parts[#parts + 1] = sub(replacement, position)
      return concat(parts)
    end
    parts[#parts + 1] = sub(replacement, position, percent - 1)
    local expansion = sub(replacement, percent + 1, percent + 1)
    local number = tonumber(expansion)
    if number == 0 or number == 1 and select("#", ...) == 0 then
      expansion = full_match
    elseif number then
      expansion = select(number, ...) or raw_error("invalid capture index", 4)
    end
    parts[#parts + 1] = expansion
    position = percent + 2
  end
end

function string.gsub(text, pattern, replacement, max_count)
  text, pattern = string_argument(text, 1, "gsub"), string_argument(pattern, 2, "gsub")
  max_count = integer_argument(max_count, 4, "gsub") or #text + 1
  local kind = type(replacement)
  if kind == "number" then
    replacement, kind = tostring(replacement), "string"
  elseif kind ~= "string" and kind ~= "table" and kind ~= "function" then
    raw_error("bad argument #3 to 'gsub' (string/function/table expected)", 2)
  end
  local parts, position, count = {}, 1, 0
  local function replace(first, last, ...)
    if not first then
      return false
    end
    local full_match = sub(text, first, last)
    local substitute
    if kind == "string" then
      substitute = expand_captures(replacement, full_match, ...)
    elseif kind == "table" then
      substitute = replacement[(captures(text, first, last, ...))]
    else
      substitute = replacement(captures(text, first, last, ...))
    end
    if substitute and type(substitute) ~= "string" and type(substitute) ~= "number" then
      raw_error("invalid replacement value (a " .. type(substitute) .. ")", 3)
    end
    parts[#parts + 1] = sub(text, position, first - 1)
    parts[#parts + 1] = substitute or full_match
    position = last + 1
    if last < first then
      parts[#parts + 1] = sub(text, first, first)
      position = first + 1
    end
    count = count + 1
    return position <= #text + 1 and sub(pattern, 1, 1) ~= "^"
  end
  while count < max_count and replace(search(text, pattern, position, false)) do
  end
  parts[#parts + 1] = sub(text, position)
  return concat(parts), count
end

redis = {
  LOG_DEBUG = 0,
  LOG_VERBOSE = 1,
  LOG_NOTICE = 2,
  LOG_WARNING = 3,
  REDIS_VERSION = "7.2.0",
  REDIS_VERSION_NUM = 0x00070200,
  REPL_NONE = 0,
  REPL_AOF = 1,
  REPL_SLAVE = 2,
  REPL_REPLICA = 2,
  REPL_ALL = 3,
  pcall = host.command,
}

function redis.call(...)
  local reply = host.command(...)
  if type(reply) == "table" and reply.err then
    raw_error(reply, 0)
  end
  return reply
end

local function fail(text)
  raw_error({ err = "ERR " .. text }, 0)
end

function redis.setresp(...)
  if select("#", ...) ~= 1 then
    fail("redis.setresp() requires one argument.")
  end
  local version = tonumber((...))
  if version ~= 2 and version ~= 3 then
    fail("RESP version must be 2 or 3.")
  end
  host.set_protocol(version)
end

function redis.sha1hex(...)
  if select("#", ...) ~= 1 then
    fail("wrong number of arguments")
  end
  local kind = type((...))
  return host.sha1hex((kind == "string" or kind == "number") and (...) or "")
end

function redis.error_reply(text)
  if type(text) ~= "string" then
    return { err = "ERR wrong number or type of arguments" }
  elseif sub(text, 1, 1) == "-" then
    text = sub(text, 2)
  end
  -- A single word is a message without an error code.
  return { err = search(text, " ", 1, true) and text or "ERR " .. text }
end

function redis.status_reply(text)
  if type(text) ~= "string" then
    return { err = "ERR wrong number or type of arguments" }
  end
  return { ok = text }
end

-- The replication controls have no effect, because each script is a single write.
function redis.set_repl(...)
  if select("#", ...) ~= 1 then
    fail("redis.set_repl() requires one argument.")
  end
  local flags = tonumber((...)) or 0
  if flags <= -1 or flags >= 4 then
    fail("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
  end
end

function redis.replicate_commands()
  return true
end

function redis.log() end

cjson = host.cjson

KEYS, ARGV = host.keys, host.arguments

for _, name in ipairs({ "collectgarbage", "coroutine", "dofile", "load", "loadfile", "newproxy", "print" }) do
  _G[name] = nil
end
string.dump, string.gfind = nil, string.gmatch

setmetatable(_G, {
  __metatable = false,
  __index = function(_, name)
    raw_error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
  __newindex = function(_, name)
    raw_error("Script attempted to create global variable '" .. tostring(name) .. "'", 2)
  end,
})

return function(script)
  watch_memory()
  return raw_pcall(raw_setfenv(script, globals))
end
