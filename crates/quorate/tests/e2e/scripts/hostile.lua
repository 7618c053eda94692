--- a loop
while true do end
--- a loop in pcall, again and again
while true do pcall(function() while true do end end) end
--- a loop in a coroutine, again and again
while true do coroutine.resume(coroutine.create(function() while true do end end)) end
--- a loop without an end because its step is 0
for i = 1, 10, 0 do end return 1
--- a loop to what is no number
for i = 1, 0/0 do end for i = 0/0, 1 do end return 1
--- a long function without a loop, again and again
local p = {} for i = 1, 1e5 do p[i] = 'a = a + 1 ' end local f = loadstring('local a = 0 ' .. table.concat(p) .. ' return a') local n = 0 while true do n = n + f() end
--- recursion
local function f(n) return 1 + f(n + 1) end return f(1)
--- recursion in pcall
local function f() pcall(f) pcall(f) return 1 end return f()
--- recursion in __index
local t = setmetatable({}, {__index = function(t, k) return t[k + 1] end}) return t[1]
--- recursion in __tostring
local t t = setmetatable({}, {__tostring = function() return tostring(t) end}) return tostring(t)
--- a long chain of __index
local t = {} for i = 1, 1e5 do t = setmetatable({}, {__index = t}) end return t.x
--- a circle of __index
local a = {} setmetatable(a, a) a.__index = a return a.x
--- recursion in gsub
local function f(s) return (s:gsub('.', f)) end return f('x')
--- recursion in sort
local function f(a, b) table.sort({3, 2, 1}, f) return a < b end return f(1, 2)
--- recursion in coroutines
local function f() return coroutine.wrap(f)() end return f()
--- recursion in a handler of errors
local function f() error('x') end local function h(e) return f() end return xpcall(f, h)
--- an error in a handler of errors
return xpcall(function() error('a') end, function() error('b') end)
--- recursion in gsub with nested JSON at each level
local t = {} for i = 1, 999 do t = {t} end
local deepest = 0
local function f(n) deepest = n local ok, e = pcall(cjson.encode, t) return (('x'):gsub('x', function() f(n + 1) end)) end
pcall(f, 1) return deepest
--- recursion in gsub with nested JSON and patterns at each level
local deepest = 0
local s = ('['):rep(999) .. (']'):rep(999)
local function f(n) deepest = n pcall(cjson.decode, s) pcall(string.find, ('a'):rep(300), ('a?'):rep(199)) return (('x'):gsub('x', function() f(n + 1) end)) end
pcall(f, 1) return deepest
--- a text of gigabytes
return #string.rep('x', 8e9)
--- a text of 2^31 bytes
return #string.rep('x', 2^31)
--- a text that doubles
local s = 'x' while true do s = s .. s end
--- tables without end
local t = {} for i = 1, 1e8 do t[i] = {} end return #t
--- tables without end in pcall
local t = {} while true do pcall(function() for i = 1, 1e8 do t[#t + 1] = ('x'):rep(1000) .. i end end) end
--- a reply of gigabytes by gsub
return #(('x'):rep(1e5):gsub('x', ('y'):rep(1e5)))
--- replies of commands without end
redis.call('SET', 'big', ('x'):rep(6e4)) local t = {} for i = 1, 2e6 do t[i] = false end for i = 1, 2e6 do t[i] = redis.call('GETRANGE', 'big', i % 5e4, -1) end return #t
--- long lists from commands without end
for i = 1, 200 do local t = {} for j = 1, 5000 do t[j] = 'a' end redis.call('RPUSH', 'l', unpack(t)) end local t = {} for i = 1, 100 do t[i] = false end for i = 1, 100 do t[i] = redis.call('LRANGE', 'l', 0, -1) end return #t
--- coroutines without end
local t = {} for i = 1, 1e6 do t[i] = coroutine.create(function() end) coroutine.resume(t[i]) end return #t
--- closures in closures
local f = function() return 1 end for i = 1, 2e5 do local g = f f = function() return g() end end return f()
--- finalizers that fail
for i = 1, 1e4 do setmetatable({}, {__gc = function() error('x') end, __mode = 'kv'}) end return 1
--- unpack of a range that overflows
return {unpack({1,2,3}, -2, 2147483647)}
--- unpack of a range that is too long
return select('#', unpack({}, 1, 1e8))
--- unpack of all integers
return select('#', unpack({}, -2147483648, 2147483647))
--- unpack of a million values
local t = {} for i = 1, 1e6 do t[i] = i end return select('#', unpack(t))
--- as many arguments as there may be
local function f(...) return select('#', ...) end local t = {} for i = 1, 7900 do t[i] = i end return f(unpack(t))
--- bytes of a long text as results
return select('#', ('x'):rep(1e7):byte(1, -1))
--- characters of many bytes
local t = {} for i = 1, 7000 do t[i] = 65 end return #string.char(unpack(t))
--- concat up to 2^31 - 1
return table.concat({}, 'x', 1, 2147483647)
--- insert far from the end
local t = {} t[2^30] = 1 table.insert(t, 1, 'x') return #t
--- insert at -2^31
return table.insert({}, -2^31, 'x')
--- insert at -2^31 as a text
return table.insert({}, '-2147483648', 'x')
--- remove from an invented length
local t = setmetatable({}, {__len = function() return 2^31 end}) return table.remove(t, 1)
--- next after a key that is not there
return next({}, 'nokey')
--- format of 99,999 digits
return string.format('%099999d', 1)
--- format of the longest number
return #string.format('%99.99f', -1e308)
--- tohex of -2^31 digits
return bit.tohex(1, -2147483648)
--- sort with a wrong order
local t = {} for i = 1, 1000 do t[i] = (i * 7919) % 1000 end return pcall(table.sort, t, function(a, b) return true end)
--- sort of a long list, again and again
local t = {} for i = 1, 1e5 do t[i] = i % 7 end while true do table.sort(t) end
--- concat of a long list, again and again
local t = {} local s = ('x'):rep(1e6) for i = 1, 1e3 do t[i] = s end while true do pcall(table.concat, t) end
--- insert in front of a long list, again and again
local t = {} for i = 1, 2e6 do t[i] = 1 end while true do table.insert(t, 1, 1) end
--- upper of a long text, again and again
local a = ('x'):rep(1e7) while true do a:upper() end
--- reverse of a long text, again and again
local a = ('x'):rep(1e7) while true do a:reverse() end
--- loadstring of a long chain, again and again
local s = 'return x' .. (' and x'):rep(7000) while true do loadstring(s) end
--- texts with the same hash
local p, q = ('x'):rep(2000), ('y'):rep(5) local t = {} for i = 1, 1e9 do local s = ('%08d'):format(i) t[i] = p:sub(1, 900) .. s .. p:sub(1, 60) end
--- a pattern that takes exponential time
return string.find(string.rep('a', 1e5), '.-.-.-b')
--- a pattern of 100,000 parts
return string.find(string.rep('a', 1e5), string.rep('a?', 1e5) .. 'b')
--- a pattern of 100,000 captures
return string.find('a', string.rep('(', 1e5))
--- a reply that nests 100,000 deep
local t = {} for i = 1, 1e5 do t = {t} end return t
--- JSON that nests 100,000 deep
local t = {} for i = 1, 1e5 do t = {t} end return cjson.encode(t)
--- compiled code
return {loadstring('\27Lua\81\0\1\4\8\4\8\0')}
--- compiled code of another engine
return {loadstring('\6\3\0\0\0')}
--- the compiler: nested tables
return loadstring('return ' .. ('{'):rep(1e5) .. ('}'):rep(1e5))
--- the compiler: nested parentheses
return loadstring('return ' .. ('('):rep(1e5) .. '1' .. (')'):rep(1e5))
--- the compiler: nested functions
return loadstring(('local function f() '):rep(2e4) .. ('end '):rep(2e4))
--- the compiler: nested blocks
return loadstring(('do '):rep(1e5) .. ('end '):rep(1e5))
--- the compiler: nested loops
return loadstring(('repeat local a = 1 '):rep(190) .. ('until a '):rep(190))
--- the compiler: a chain of -
return loadstring('return ' .. ('-'):rep(1e5):gsub('-', '- ') .. '1')
--- the compiler: a chain of not
return loadstring('return ' .. ('not '):rep(1e5) .. '1')
--- the compiler: a chain of ..
return loadstring('return ' .. ('1 ..'):rep(1e5) .. '1')
--- the compiler: a chain of +
return loadstring('return ' .. ('1+'):rep(1e5) .. '1')
--- the compiler: a chain of calls
return loadstring('return f' .. ('()'):rep(1e5))
--- the compiler: a chain of fields
return loadstring('return a' .. ('.b'):rep(4e5))
--- the compiler: a chain of and
return loadstring('return x' .. (' and x'):rep(1.5e5))
--- the compiler: a chain of or
return loadstring('local a = x' .. (' or (x and y)'):rep(8e4))
--- the compiler: a chain of elseif
return loadstring('if x then ' .. ('elseif x then '):rep(1e5) .. 'end')
--- the compiler: many breaks out of one loop
return loadstring('while x do ' .. ('if x then break end '):rep(5e4) .. 'end')
--- the compiler: long brackets
local e = ('='):rep(70000) return #loadstring('return [' .. e .. '[x]' .. e .. ']')()
--- the compiler: long brackets that never close
return loadstring('return [' .. ('='):rep(5e6))
--- the compiler: a table of a million numbers
return type(loadstring('return {' .. ('1,'):rep(1e6) .. '}'))
--- the compiler: 300,000 constants
local t = {} for i = 1, 3e5 do t[i] = i .. '.5' end return type(loadstring('return {' .. table.concat(t, ',') .. '}'))
--- the compiler: 60,000 texts
local t = {} for i = 1, 6e4 do t[i] = 'a("' .. i .. 'k")' end return type(loadstring(table.concat(t, ' ')))
--- the compiler: texts with the same hash
local t = {} for i = 1, 3e4 do t[i] = 'a("' .. ('x'):rep(100) .. ('%08d'):format(i) .. ('x'):rep(31) .. '")' end return type(loadstring(table.concat(t, ' ')))
--- the compiler: 30,000 functions
return type(loadstring(('local a = function() return 1 end '):rep(190) .. ('a = function() return a end '):rep(3e4)))
--- the compiler: many names in nested functions
local names = {} for i = 1, 190 do names[i] = 'local a' .. i end local head = table.concat(names, ' ') local s = '' for i = 1, 150 do s = s .. head .. ' local function f() ' end s = s .. ('x = x '):rep(2e5) .. (' end'):rep(150) return type(loadstring(s))
--- the compiler: 120,000 comments
return type(loadstring(('--[[x]] '):rep(1.2e5)))
--- the compiler: a long name
return type(loadstring('return 1', ('n'):rep(1e7)))
--- the compiler: 20,000 texts, one after another
local n = 0 for i = 1, 20000 do local f = loadstring('return ' .. i .. ', "' .. ('k'):rep(i % 50) .. '"', 'name' .. i) n = n + f() end return n
--- the compiler: garbage meanwhile
local keep = {} for i = 1, 3000 do keep[i % 7] = ('y'):rep(3000 + i) local f = loadstring(('local a' .. i .. ' = {1, 2, 3} '):rep(60), ('chunk%d'):format(i):rep(20)) if f then f() end end return 'ok'
