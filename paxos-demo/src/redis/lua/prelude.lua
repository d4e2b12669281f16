-- What every script finds. `native` is `call` of library.rs, and `open_extras` is extras.lua.
local native, null, open_extras = ...
local pcall, error, type, tostring, select, setmetatable = pcall, error, type, tostring, select, setmetatable
local getmetatable = getmetatable
local G, string, floor = _G, string, math.floor

local function checked(problem, ...)
    if problem then error(problem, 0) end
    return ...
end
local function ask(...) return checked(native(...)) end

-- The next script reuses this interpreter unless it is tainted. Scripts see the tables that outlive them only through empty proxies,
-- and whatever can change a proxy or reach behind it taints the interpreter.
local tainted = false
local function taint() tainted = true end
-- For each proxy, the table that raw accesses go to.
local targets = {}
local function exposed(value)
    if not targets[value] then return value end
    tainted = true
    return targets[value]
end

local function refuse() error('Attempt to modify a readonly table', 2) end
local sealed = setmetatable({}, { __newindex = refuse })
local function readonly(from, face)
    face = face or {}
    targets[face] = face
    return setmetatable(face, { __index = from, __newindex = refuse, __metatable = sealed })
end

local function writable(library)
    local proxy = setmetatable({}, { __index = library, __newindex = function(self, key, value) exposed(self)[key] = value end })
    targets[proxy] = library
    return proxy
end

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
    return insert(exposed(into), ...)
end
function table.sort(all, less) sort(all, less and function(a, b) return less(a, b) end or function(a, b) return a < b end) end
table.foreach, table.foreachi = nil

local extras = open_extras(ask, readonly, null, taint)
-- Lua's own patterns cannot be interrupted.
for name, replacement in pairs(extras.string) do string[name] = replacement end
string.gfind = string.gmatch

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
globals.os = writable({ clock = function() return ask('clock') end })
globals.string, globals.table, globals.math = writable(string), writable(globals.table), writable(globals.math)
globals.cjson, globals.cmsgpack, globals.bit = extras.cjson, extras.cmsgpack, extras.bit

for _, name in globals.ipairs({ 'next', 'pairs', 'rawget', 'rawset' }) do
    local raw = globals[name]
    globals[name] = function(of, ...)
        if type(of) ~= 'table' then error("bad argument #1 to '" .. name .. "' (table expected, got " .. type(of) .. ')', 2) end
        return raw(exposed(of), ...)
    end
end

function globals.getmetatable(of)
    if type(of) == 'string' then taint() end
    return getmetatable(exposed(of))
end

-- A wrapper would shift its stack levels, so looking it up taints.
local setfenv = globals.setfenv
globals.setfenv = nil

function globals.loadstring(source)
    local problem, compiled = native('compile', source)
    return compiled, problem
end

function globals.setmetatable(of, meta)
    if getmetatable(of) == sealed then refuse() end
    return setmetatable(exposed(of), meta)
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
        if name ~= 'setfenv' then error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2) end
        taint()
        return setfenv
    end,
}), G)

-- Returns the script's result, whether it ended for lack of memory, and whether the interpreter is tainted.
return function(script, keys, arguments)
    globals.KEYS, globals.ARGV, resp = keys, arguments, 2
    local done, result = pcall(script)
    if done or type(result) == 'table' and result.err then return result, false, tainted end
    return { err = 'ERR ' .. tostring(result) }, result == 'not enough memory', tainted
end
