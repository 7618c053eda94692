--- version
return _VERSION
--- loadstring
return loadstring('return 5')()
--- loadstring with args
return loadstring('local a, b = ... return a + b')(1, 2)
--- loadstring error
return {loadstring('x =')}
--- loadstring sees globals
return loadstring('return redis.call("SET", KEYS[1] or "a", 1)')()
--- load function
local i = 0 return load(function() i = i + 1 if i == 1 then return 'return 7' end end)()
--- setfenv
return {pcall(function() return setfenv end)}
--- getfenv
return {pcall(function() return getfenv end)}
--- setfenv function
return {pcall(function() local f = function() return x end setfenv(f, {x=5}) return f() end)}
--- global write
x = 5 return x
--- global function
function foo() return 1 end return foo()
--- global read
return foo
--- global read print
print('x')
--- global by _G
return _G.foo
--- rawget _G
return rawget(_G, 'foo') == nil
--- newproxy
return {pcall(function() return newproxy end)}
--- tostring of table
return (tostring({}):gsub('0x%x+', 'ADDR'))
--- tostring of function
return (tostring(function() end):gsub('0x%x+', 'ADDR'))
--- type of redis.call
return {type(redis.call), type(cjson.null), type(redis)}
--- equality
return {1 == 1.0, '1' == 1, 'a' < 'b', 'Z' < 'a', 'a' < 'a\0'}
--- collectgarbage
return {type(collectgarbage('count')), collectgarbage()}
--- collectgarbage step
return {pcall(collectgarbage, 'step', 1)}
--- gcinfo
return type(gcinfo())
--- string.dump
return {pcall(string.dump, function() end)}
--- bit32
return {pcall(function() return bit32 end)}
--- utf8
return {pcall(function() return utf8 end)}
--- buffer
return {pcall(function() return buffer end)}
--- typeof
return {pcall(function() return typeof end)}
--- table extras
return {table.create == nil, table.find == nil, table.clear == nil, table.pack == nil, table.move == nil, table.clone == nil, table.freeze == nil}
--- math extras
return {math.clamp == nil, math.round == nil, math.sign == nil, math.noise == nil, math.type == nil, math.tointeger == nil}
--- table.insert on KEYS | k1
table.insert(KEYS, 'x') return KEYS
--- modify ARGV | | a b
ARGV[1] = 'z' return ARGV
--- KEYS assigned | k1
KEYS = {} return #KEYS
