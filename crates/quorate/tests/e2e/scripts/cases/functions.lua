--- varargs
return select('#', ...)
--- arg table
local function f(...) return arg.n end return f(1, 2, 3)
--- arg table with vararg used
local function f(...) local a = {...} return #a end return f(1, 2, 3)
--- method on number
return (5):foo()
--- coroutines
local co = coroutine.create(function(a) local b = coroutine.yield(a + 1) return b * 2 end) local _, x = coroutine.resume(co, 1) local _, y = coroutine.resume(co, 5) return {x, y, coroutine.status(co)}
--- coroutine wrap
local f = coroutine.wrap(function() for i = 1, 3 do coroutine.yield(i) end end) return {f(), f(), f()}
--- coroutine yield across pcall
local f = coroutine.wrap(function() pcall(function() coroutine.yield(1) end) return 2 end) return {pcall(f)}
--- coroutine in call
local f = coroutine.wrap(function() return redis.call('SET', 'a', 1) end) return f()
--- yield outside
return {pcall(coroutine.yield, 1)}
--- resume dead
local co = coroutine.create(function() end) coroutine.resume(co) return {coroutine.resume(co)}
--- xpcall
return {xpcall(function() error('x') end, function(e) return 'h:' .. e end)}
--- xpcall with args
return {xpcall(function(a) return a == nil end, function(e) return e end, 5)}
--- nested functions
local function fact(n) if n <= 1 then return 1 end return n * fact(n - 1) end return fact(20)
--- deep recursion 10000
local function f(n) if n == 0 then return 0 end return 1 + f(n - 1) end return f(10000)
--- tail calls 1e5
local function f(n) if n == 0 then return 'done' end return f(n - 1) end return f(100000)
--- for in nil
for k in nil do end
--- for in table
for k in {} do end
--- recursion 15000
local function f(n) if n == 0 then return 0 end return 1 + f(n - 1) end return f(15000)
--- recursion 19000
local function f(n) if n == 0 then return 0 end return 1 + f(n - 1) end return f(19000)
--- tail calls 15000
local function f(n) if n == 0 then return 'done' end return f(n - 1) end return f(15000)
