-- Guards the functions of Lua's library that could run for long. Nothing interrupts a function written in C, so the
-- work of each call must be in proportion to the script's memory, which decides how often the time is checked.
local host = ...

local blame, raw_pcall = host.blame, host.raw_pcall
local error, getmetatable, rawget, rawset = error, getmetatable, rawget, rawset
local select, tonumber, type, match, modf = select, tonumber, type, string.match, math.modf

-- A call with up to this many arguments is not measured.
local FEW_ARGUMENTS = 8
local MAX_ARGUMENT_BYTES = 64 * 2 ^ 20

-- Calls a function that has one result. Its errors read as if the script had called it.
local function call(name, raw, ...)
  local ok, result = raw_pcall(raw, ...)
  if not ok then
    error(blame(result, name), 0)
  end
  return result
end

-- The `int` that C makes of an argument; nil if it is no number.
local function integer(value)
  local number = tonumber(value)
  if not number then
    return nil
  elseif not (number > -2 ^ 63 and number < 2 ^ 63) then
    return 0
  end
  number = modf(number) % 2 ^ 32
  return number < 2 ^ 31 and number or number - 2 ^ 32
end

-- Each repetition of an empty string takes time, but no memory.
local rep = string.rep
function string.rep(...)
  local text, count = ...
  if text == "" and tonumber(count) then
    return ""
  end
  return (call("rep", rep, ...))
end

local function measure(name, count, ...)
  local values, bytes = { ... }, 0
  for index = 1, count do
    if type(values[index]) == "string" then
      bytes = bytes + #values[index]
    end
  end
  if bytes > MAX_ARGUMENT_BYTES then
    error(blame("the arguments of '" .. name .. "' have more than 64 MiB: pass fewer at a time", name), 0)
  end
end

local function guard(library, name)
  local raw = library[name]
  library[name] = function(...)
    local count = select("#", ...)
    if count > FEW_ARGUMENTS then
      measure(name, count, ...)
    end
    local ok, result = raw_pcall(raw, ...)
    if not ok then
      error(blame(result, name), 0)
    end
    return result
  end
end

-- They can read one long numeral thousands of times.
guard(string, "char")
guard(string, "format")
guard(math, "max")
guard(math, "min")
-- As `__concat`, one instruction can call them hundreds of times.
guard(table, "concat")
guard(table, "getn")
guard(table, "maxn")

-- Moves each element from `first` to `last` one place against `step`. A table with 30 elements can have a length of
-- a billion, and a position can be negative.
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
  position = count == 3 and type(list) == "table" and integer(position)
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
  position = type(list) == "table" and integer(position)
  if not position then
    call("remove", remove, ...)
  elseif position >= 1 and position <= #list then
    local value, length = rawget(list, position), #list
    shift(list, position + 1, length, 1)
    rawset(list, length, nil)
    return value
  end
end

-- The time is checked only in functions written in Lua, and a script may pass one of the library.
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
  local ok, problem = raw_pcall(sort, list, is_before and interruptible(is_before) or ascending)
  if ok then
    return
  elseif problem == "invalid order function for sorting" then
    problem = blame(problem, "sort")
  elseif type(problem) == "string" then
    -- The library's own comparison names no line.
    problem = match(problem, "^prelude:%d+: (attempt to compare.*)") or problem
  end
  error(problem, 0)
end
