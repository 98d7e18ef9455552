-- Wraps the standard library functions that could run for a long time. C functions can't be interrupted, so each
-- call's work must be proportional to the script's memory, which determines how often the deadline is checked.
local host = ...

local attribute_error, raw_pcall = host.attribute_error, host.raw_pcall
local error, getmetatable, rawget, rawset = error, getmetatable, rawget, rawset
local select, tonumber, type, match, modf = select, tonumber, type, string.match, math.modf

-- Calls with up to this many arguments skip the size check.
local MAX_UNCHECKED_ARGUMENTS = 8
local MAX_ARGUMENT_BYTES = 64 * 2 ^ 20

-- Calls a library function with one result, and reports errors as if the script had called it directly.
local function call(name, raw, ...)
  local ok, result = raw_pcall(raw, ...)
  if not ok then
    error(attribute_error(result, name), 0)
  end
  return result
end

-- Converts an argument to a C `int`, as the library does. Returns nil if it is not a number.
local function to_c_int(value)
  local number = tonumber(value)
  if not number then
    return nil
  elseif not (number > -2 ^ 63 and number < 2 ^ 63) then
    return 0
  end
  number = modf(number) % 2 ^ 32
  return number < 2 ^ 31 and number or number - 2 ^ 32
end

-- Repeating an empty string takes time but no memory, so the memory limit doesn't bound it.
local rep = string.rep
function string.rep(...)
  local text, count = ...
  if text == "" and tonumber(count) then
    return ""
  end
  return (call("rep", rep, ...))
end

local function check_argument_size(name, count, ...)
  local values, bytes = { ... }, 0
  for index = 1, count do
    if type(values[index]) == "string" then
      bytes = bytes + #values[index]
    end
  end
  if bytes > MAX_ARGUMENT_BYTES then
    error(attribute_error("the arguments of '" .. name .. "' have more than 64 MiB: pass fewer at a time", name), 0)
  end
end

local function guard(library, name)
  local raw = library[name]
  library[name] = function(...)
    local count = select("#", ...)
    if count > MAX_UNCHECKED_ARGUMENTS then
      check_argument_size(name, count, ...)
    end
    local ok, result = raw_pcall(raw, ...)
    if not ok then
      error(attribute_error(result, name), 0)
    end
    return result
  end
end

-- One call to these can parse the same long numeric string thousands of times.
guard(string, "char")
guard(string, "format")
guard(math, "max")
guard(math, "min")
-- Used as a `__concat` metamethod, these can run hundreds of times in one instruction.
guard(table, "concat")
guard(table, "getn")
guard(table, "maxn")

-- Moves the elements from `first` to `last` by `-step`. Written in Lua so that it can be interrupted: a sparse table
-- with 30 elements can have a length of a billion, and a position can be negative.
local function shift(list, first, last, step)
  if getmetatable(list) == nil then
    for index = first, last, step do
      list[index - step] = list[index]
    end
  else
    for index = first, last, step do
      rawset(list, index - step, rawget(list, index))
    end
  end
end

local insert = table.insert
function table.insert(...)
  local count, list, position, value = select("#", ...), ...
  if count == 2 and type(list) == "table" then
    return insert(...)
  end
  position = count == 3 and type(list) == "table" and to_c_int(position)
  if position then
    shift(list, #list, position, -1)
    rawset(list, position, value)
  else
    call("insert", insert, ...)
  end
end

local remove = table.remove
function table.remove(...)
  local list, position = ...
  if position == nil and type(list) == "table" then
    return remove(list)
  end
  position = type(list) == "table" and to_c_int(position)
  if not position then
    call("remove", remove, ...)
  elseif position >= 1 and position <= #list then
    local value, length = rawget(list, position), #list
    shift(list, position + 1, length, 1)
    rawset(list, length, nil)
    return value
  end
end

-- Wraps a callback, which may be a C function: the deadline is checked only in Lua code.
local function interruptible(callback)
  return function(first, second)
    return callback(first, second)
  end
end

local function guard_iteration(name)
  local raw = table[name]
  table[name] = function(...)
    local list, visit = ...
    if type(list) == "table" and type(visit) == "function" then
      return raw(list, interruptible(visit))
    end
    call(name, raw, ...)
  end
end

guard_iteration("foreach")
guard_iteration("foreachi")

local function ascending(first, second)
  return first < second
end

local sort = table.sort
function table.sort(...)
  local list, is_before = ...
  if type(list) ~= "table" or is_before ~= nil and type(is_before) ~= "function" then
    call("sort", sort, ...)
  end
  local ok, err = raw_pcall(sort, list, is_before and interruptible(is_before) or ascending)
  if ok then
    return
  elseif err == "invalid order function for sorting" then
    err = attribute_error(err, "sort")
  elseif type(err) == "string" then
    -- Strip the location, since the library's default comparison reports none.
    err = match(err, "^prelude:%d+: (attempt to compare.*)") or err
  end
  error(err, 0)
end
