--- pcall of error string
local ok, e = pcall(error, 'boom') return {tostring(ok), e}
--- pcall of error with position
local ok, e = pcall(function() error('boom') end) return {tostring(ok), e}
--- pcall of error level 0
local ok, e = pcall(function() error('boom', 0) end) return {tostring(ok), e}
--- pcall of error level 2
local function f() error('boom', 2) end local ok, e = pcall(function() f() end) return {tostring(ok), e}
--- error table
error({err='MY error'})
--- error string
error('boom')
--- error line
local a = 1

error('boom')
--- index nil
local a return a.b
--- index nil field
local a = {} return a.b.c
--- index nil global field
return KEYS[1].x
--- call nil
local a a()
--- call nil field
local a = {} a.b()
--- call nil method
local a = {} a:b()
--- arithmetic on nil
local a return a + 1
--- arithmetic on field
local a = {} return a.x + 1
--- arithmetic on string
return 'abc' + 1
--- concatenate nil
local a return 'x' .. a
--- concatenate boolean
return 'x' .. redis.call('GET', 'none')
--- concatenate table
return 'x' .. {}
--- compare number and nil
local a return a < 1
--- compare number and string
return 1 < '2'
--- compare two tables
return {} < {}
--- compare number and boolean
return redis.call('GET', 'none') > 5
--- length of nil
local a return #a
--- bad argument
return ('x'):rep({})
--- bad argument nil
return string.sub()
--- bad argument tonumber base
return tonumber('z', 99)
--- bad argument ipairs
return ipairs(nil)
--- bad argument pairs
return pairs(nil)
--- bad argument insert
table.insert(nil, 1)
--- bad argument insert false
table.insert(redis.call('GET', 'none'), 1)
--- bad argument concat
return table.concat({{}}, ',')
--- bad argument insert count
table.insert({}, 1, 2, 3)
--- bad argument unpack
return unpack(nil)
--- bad argument floor
return math.floor(nil)
--- bad argument floor string
return math.floor('x')
--- bad argument setmetatable
return setmetatable(1, {})
--- bad argument select
return select(0)
--- select negative
return select(-1, 1, 2, 3)
--- table index nil
local t = {} t[nil] = 1
--- table index nan
local t = {} t[0/0] = 1
--- assert
return {pcall(assert, false, 'msg'), pcall(assert, nil), pcall(assert, 1, 2)}
--- assert message
assert(false, 'my message')
--- assert default
assert(nil)
--- nested pcall
local ok, e = pcall(function() local ok, e = pcall(error, 'a') error(e .. 'b', 0) end) return e
--- error with number
return {pcall(error, 42)}
--- error number uncaught
error(42)
--- error with table field
error({err = 'CODE text', extra = 1})
