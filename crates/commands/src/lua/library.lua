-- What a script can reach. Every table is read-only, so no script leaves anything for the next one.
-- Lua checks the time only between its own instructions, so each function of its library that could
-- loop for long is guarded here.
local host, redis, cjson, bit, cmsgpack, struct = ...
local frozen = {}

local function read_only() error("Attempt to modify a readonly table", 2) end

local function freeze(real)
  local proxy = setmetatable({}, {__index = real, __newindex = read_only, __metatable = false})
  frozen[proxy] = true
  return proxy
end

local function caught(handler, ok, ...)
  if ok then return true, ... end
  local why = host.caught((...))
  if handler then return false, handler(why) end
  if type(why) == "table" and type(rawget(why, "err")) == "string" then return false, why.err end
  return false, why
end

local function length(list)
  if type(list) == "table" and #list > 1024 then host.check_length(#list) end
end

local find, match, gmatch, gsub, rep = string.find, string.match, string.gmatch, string.gsub, string.rep
function string.find(text, pattern, from, is_plain)
  host.rehearse(text, pattern, from, is_plain and "plain" or "first")
  return find(text, pattern, from, is_plain)
end
function string.match(text, pattern, from)
  host.rehearse(text, pattern, from, "first")
  return match(text, pattern, from)
end
function string.gmatch(text, pattern)
  host.rehearse(text, pattern, nil, "gmatch")
  return gmatch(text, pattern)
end
function string.gsub(text, pattern, replacement, most)
  local count = host.rehearse(text, pattern, nil, "gsub")
  -- A replacement of empty captures takes time, but no memory.
  if type(replacement) == "string" then host.check_length(count * #replacement / 64) end
  return gsub(text, pattern, replacement, most)
end
function string.rep(text, times) return text == "" and "" or rep(text, times) end
string.dump, string.gfind = nil, nil
getmetatable("").__metatable = false

local insert, remove, sort = table.insert, table.remove, table.sort
function table.insert(list, ...)
  if frozen[list] then read_only() end
  if select("#", ...) > 1 then
    length(list)
    local place = tonumber((...))
    if place and not (place >= 0 and place < 2 ^ 30) then error("bad argument #2 to 'insert' (position out of bounds)", 2) end
  end
  return insert(list, ...)
end
function table.remove(list, place)
  length(list)
  return remove(list, place)
end
function table.sort(list, is_before)
  length(list)
  return sort(list, function(a, b)
    if is_before then return is_before(a, b) end
    return a < b
  end)
end
function table.foreach(list, visit)
  for key, value in pairs(list) do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end
function table.foreachi(list, visit)
  for at = 1, #list do
    local result = visit(at, list[at])
    if result ~= nil then return result end
  end
end

math.random, math.randomseed = host.random, host.randomseed

function redis.status_reply(text) return {ok = text} end
function redis.error_reply(text)
  if type(text) ~= "string" then return {err = "ERR wrong number or type of arguments"} end
  text = gsub(text, "^-", "")
  return {err = find(text, " ", 1, true) and text or "ERR " .. text}
end
-- A script's writes always replicate, and its text never reaches the node's log.
function redis.replicate_commands() return true end
function redis.set_repl() end
function redis.log() end
redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3

local globals = {
  _VERSION = _VERSION, assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next,
  pairs = pairs, rawequal = rawequal, rawget = rawget, select = select, setmetatable = setmetatable,
  tonumber = tonumber, tostring = tostring, type = type,
  string = freeze(string), table = freeze(table), math = freeze(math),
  redis = freeze(redis), cjson = freeze(cjson), bit = freeze(bit), cmsgpack = freeze(cmsgpack), struct = freeze(struct),
}
function globals.pcall(...) return caught(nil, pcall(...)) end
-- Lua would call the handler where no limit is checked.
function globals.xpcall(run, handler) return caught(handler, pcall(run)) end
function globals.rawset(target, key, value)
  if frozen[target] then read_only() end
  return rawset(target, key, value)
end
function globals.unpack(list, first, last)
  local from, to = tonumber(first) or 1, tonumber(last) or type(list) == "table" and #list or 0
  if not (math.abs(from) < 2 ^ 30 and math.abs(to) < 2 ^ 30) then error("too many results to unpack", 2) end
  return unpack(list, first, last)
end
function globals.collectgarbage(what) return what == "count" and collectgarbage("count") or 0 end
globals._G = freeze(globals)
local only_in_redis = {coroutine = true, load = true, loadstring = true, gcinfo = true}
setmetatable(globals, {__index = function(_, name)
  local why = "Script attempted to access nonexistent global variable '" .. tostring(name) .. "'"
  error(only_in_redis[name] and {err = "UNSUPPORTED " .. why} or why, 2)
end})

return globals, function(script) return xpcall(script, host.located) end
