-- Patterns, and the libraries that Redis adds to Lua.
local call_native, readonly, null, taint = ...
local select, type, unpack, concat, sub, floor = select, type, unpack, table.concat, string.sub, math.floor

-- Patterns. `call_native('find', text, pattern, offset, mode)` returns where the first match begins and ends, and its captures.
local strings = {}

local function offset(text, from)
    from = floor(from or 1)
    return math.max(0, math.min(from < 0 and #text + from or from - 1, #text))
end

local function captures(text, first, last, ...)
    if not first then return nil end
    if ... then return ... end
    return sub(text, first, last)
end

function strings.find(text, pattern, from, plain)
    return call_native('find', text, pattern, offset(text .. '', from), plain and 'plain' or 'find')
end

function strings.match(text, pattern, from)
    return captures(text, call_native('find', text, pattern, offset(text .. '', from), 'match'))
end

function strings.gmatch(text, pattern)
    local at = 0
    local function pass(first, last, ...)
        if not first then return end
        at = math.max(first, last)
        return captures(text, first, last, ...)
    end
    return function() return pass(call_native('find', text, pattern, at, 'unanchored')) end
end

local function replacement(by, whole, ...)
    if type(by) == 'table' then return by[...] or whole end
    if type(by) == 'function' then return by(...) or whole end
    local parts, at = {}, 0
    while true do
        local mark = call_native('find', by, '%', at, 'plain')
        parts[#parts + 1] = sub(by, at + 1, mark and mark - 1)
        if not mark then return concat(parts) end
        local sign = sub(by, mark + 1, mark + 1)
        local number = tonumber(sign)
        parts[#parts + 1] = not number and sign or number == 0 and whole or select(number, ...) or error('invalid capture index', 0)
        at = mark + 1
    end
end

function strings.gsub(text, pattern, by, limit)
    limit = math.min(limit or math.huge, sub(pattern, 1, 1) == '^' and 1 or math.huge)
    local parts, count, copied, at = {}, 0, 0, 0
    local function replace(first, last, ...)
        if not first then return false end
        parts[#parts + 1] = sub(text, copied + 1, first - 1)
        parts[#parts + 1] = replacement(by, sub(text, first, last), captures(text, first, last, ...))
        count, copied, at = count + 1, last, math.max(first, last)
        return true
    end
    while count < limit and replace(call_native('find', text, pattern, at, 'match')) do end
    return concat(parts) .. sub(text, copied + 1), count
end

-- JSON.
local settings = { encode_max_depth = 1000, decode_max_depth = 1000, encode_invalid_numbers = false, encode_keep_buffer = true }
local cjson = { null = null }
for name in pairs(settings) do
    cjson[name] = function(value)
        if value ~= nil then
            taint()
            settings[name] = value ~= 'off' and value
        end
        return settings[name]
    end
end
function cjson.encode(value) return call_native('to json', value, settings.encode_max_depth, settings.encode_invalid_numbers) end
function cjson.decode(text) return call_native('from json', text, settings.decode_max_depth) end

-- MessagePack.
local cmsgpack = {}

function cmsgpack.pack(...)
    local values = { ... }
    if select('#', ...) == 0 then error('MessagePack pack needs input.', 2) end
    for at = 1, select('#', ...) do values[at] = call_native('to msgpack', values[at]) end
    return concat(values)
end

-- Returns the offset of the remaining input, or -1 at its end, followed by the values.
function cmsgpack.unpack_limit(bytes, limit, at)
    local values, count = {}, 0
    at = at or 0
    while at ~= #bytes and count < limit do
        count = count + 1
        values[count], at = call_native('from msgpack', bytes, at)
    end
    return at == #bytes and -1 or at, unpack(values, 1, count)
end
function cmsgpack.unpack_one(bytes, at) return cmsgpack.unpack_limit(bytes, 1, at) end
function cmsgpack.unpack(bytes) return select(2, cmsgpack.unpack_limit(bytes, math.huge)) end

-- Bits: numbers are taken modulo 2^32, results have a sign.
local function unsigned(x) return floor(x + 0.5) % 2 ^ 32 end
local function tobit(x) return (unsigned(x) + 2 ^ 31) % 2 ^ 32 - 2 ^ 31 end
local bit = { tobit = tobit }

-- Each operation is a linear combination of `a + b` and `a & b`.
for name, weights in pairs({ band = { 0, 1 }, bor = { 1, -1 }, bxor = { 1, -2 } }) do
    bit[name] = function(a, ...)
        a = tobit(a)
        for at = 1, select('#', ...) do
            local b = tobit((select(at, ...)))
            a = tobit(weights[1] * (a + b) + weights[2] * call_native('and', a, b))
        end
        return a
    end
end
function bit.bnot(x) return -1 - tobit(x) end
function bit.lshift(x, by) return tobit(unsigned(x) * 2 ^ (by % 32) % 2 ^ 32) end
function bit.rshift(x, by) return tobit(floor(unsigned(x) / 2 ^ (by % 32))) end
function bit.arshift(x, by) return floor(tobit(x) / 2 ^ (by % 32)) end
function bit.rol(x, by) return bit.bor(bit.lshift(x, by), bit.rshift(x, -by)) end
function bit.ror(x, by) return bit.rol(x, -by) end
function bit.bswap(x) return bit.bor(bit.band(bit.rol(x, 8), 0x00ff00ff), bit.band(bit.ror(x, 8), 0xff00ff00)) end
function bit.tohex(x, digits)
    digits = tobit(digits or 8)
    return sub(string.format(digits < 0 and '%08X' or '%08x', unsigned(x)), 9 - math.min(math.abs(digits), 8))
end

return { string = strings, cjson = readonly(cjson), cmsgpack = readonly(cmsgpack), bit = readonly(bit) }
