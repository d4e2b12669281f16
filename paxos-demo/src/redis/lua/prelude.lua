-- What every script finds. `native` is `call` of library.rs; what is seldom used comes from extras.lua when it is.
local native, null = ...
local pcall, error, type, tostring, select, setmetatable = pcall, error, type, tostring, select, setmetatable
local G, string, floor = _G, string, math.floor

local function checked(problem, ...)
    if problem then error(problem, 0) end
    return ...
end
local function ask(...) return checked(native(...)) end

-- Each run has an interpreter of its own, so this guards nothing: it shows mistakes, as Redis does.
local function refuse() error('Attempt to modify a readonly table', 2) end
local sealed = setmetatable({}, { __newindex = refuse })
local function readonly(from, face)
    return setmetatable(face or {}, { __index = from, __newindex = refuse, __metatable = sealed })
end

local extras
local function extra(name)
    extras = extras or ask('extras')(ask, readonly, null)
    return extras[name]
end

-- Lua's own patterns cannot be interrupted.
for _, name in ipairs({ 'find', 'match', 'gmatch', 'gsub' }) do
    string[name] = function(...) return extra('string')[name](...) end
end
string.gfind = string.gmatch
local rep = string.rep
function string.rep(text, times) return text == '' and '' or rep(text, times) end

-- Lua's own functions on tables walk from one place to another without a step being counted, and overflow on the way. No table with
-- more items than this fits a script's memory, but one with holes may say that it has.
local function near(place)
    if place and not (place + 0 >= -2 ^ 22 and place + 0 <= 2 ^ 22) then error('position out of bounds', 3) end
end
local insert, remove, sort, items = table.insert, table.remove, table.sort, unpack
function unpack(from, ...)
    local first, last = ...
    near(first) near(last or #from)
    return items(from, ...)
end
function table.remove(from, ...) near(#from) return remove(from, ...) end
function table.insert(into, ...)
    if select('#', ...) > 1 then near(#into) near(...) end
    return insert(into, ...)
end
function table.sort(all, less) sort(all, less and function(a, b) return less(a, b) end or function(a, b) return a < b end) end
table.foreach, table.foreachi = nil

local collect = collectgarbage
function collectgarbage(what) return collect(what == 'count' and what or 'collect') end

function math.randomseed(seed) ask('randomseed', seed) end
function math.random(low, high)
    if not low then return ask('random') end
    low, high = high and floor(low) or 1, floor(high or low)
    if low > high then error("bad argument to 'random' (interval is empty)", 2) end
    return low + floor(ask('random') * (high - low + 1))
end

local resp = 2
local function command(...)
    local reply = ask('command', { ... }, select('#', ...))
    if reply or resp == 2 then return reply end
    return nil
end

-- Nothing that reaches this process, and nothing whose run cannot be ended from outside.
dofile, load, loadfile, print, coroutine, newproxy = nil
local globals = {}
for name, value in pairs(G) do globals[name], G[name] = value, nil end

globals.redis = readonly({
    pcall = command,
    call = function(...)
        local reply = command(...)
        if type(reply) == 'table' and reply.err then error(reply, 0) end
        return reply
    end,
    error_reply = function(text)
        if text:sub(1, 1) == '-' then text = text:sub(2) end
        return { err = text == '' and 'ERR' or text:find(' ') and text or 'ERR ' .. text }
    end,
    status_reply = function(text) return { ok = text } end,
    sha1hex = function(...)
        if select('#', ...) ~= 1 then error('wrong number of arguments', 2) end
        return ask('sha1hex', ...)
    end,
    log = function() end,
    replicate_commands = function() return true end,
    setresp = function(version) resp = version end,
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REDIS_VERSION = '7.0.0', REDIS_VERSION_NUM = 0x070000,
})
globals.os = { clock = function() return ask('clock') end }

function globals.loadstring(source)
    local problem, compiled = native('compile', source)
    return compiled, problem
end

function globals.setmetatable(of, meta)
    if globals.getmetatable(of) == sealed then refuse() end
    return setmetatable(of, meta)
end

-- What `redis.call` raises is caught as a text.
local function caught(done, ...)
    if not done and type((...)) == 'table' and type((...).err) == 'string' then return done, (...).err end
    return done, ...
end
function globals.pcall(...) return caught(pcall(...)) end

-- A handler of Lua's own would run where it cannot be interrupted.
function globals.xpcall(run, told)
    local function pass(done, ...)
        if done then return done, ... end
        return done, told(...)
    end
    return pass(pcall(run))
end

readonly(setmetatable(globals, {
    __index = function(_, name)
        return extra(name) or error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
}), G)

-- Returns the script's result, and whether it ended for lack of memory.
return function(script)
    local done, result = pcall(script)
    if done or type(result) == 'table' and result.err then return result end
    return { err = 'ERR ' .. tostring(result) }, result == 'not enough memory'
end
