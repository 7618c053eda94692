--- unpack
return {unpack({1, 2, 3})}
--- unpack range
return {unpack({1, 2, 3}, 2)}
--- unpack with nil
return select('#', unpack({1, nil, 3}))
--- unpack 5000
local t = {} for i = 1, 5000 do t[i] = i end return select('#', unpack(t))
--- table.unpack
return table.unpack == nil
--- getn
return table.getn({1, 2, 3})
--- maxn
return table.maxn({1, 2, [10]=3})
--- foreach
local s = '' table.foreach({1, 2}, function(k, v) s = s .. k .. v end) table.foreachi({1, 2}, function(k, v) s = s .. k .. v end) return s
--- setn
return {pcall(table.setn, {}, 1)}
--- insert concat sort
local t = {3, 1, 2} table.insert(t, 5) table.insert(t, 1, 9) table.sort(t) return table.concat(t, ',')
--- sort invalid order
local t = {3, 1, 2, 5, 4, 8, 7, 6, 9, 0, 11, 10} return {pcall(table.sort, t, function(a, b) return true end)}
--- remove
local t = {1, 2, 3} return {table.remove(t), table.remove(t, 1), #t, select('#', table.remove({}))}
--- insert out of range
local t = {1} return {pcall(table.insert, t, 5, 'x'), #t}
--- concat of float
return table.concat({1, 2.5, 1e15, 1e14, 123456789012}, ' ')
--- length with nil
return {#{1, 2, nil, 4}, #{nil}, #{nil, 2}, #{1, nil}, #{1, nil, 3}, #{n=1}}
--- length after removal
local t = {1, 2, 3, 4} t[2] = nil local a = #t t[4] = nil return {a, #t}
--- length with holes built
local t = {} t[1] = 1 t[2] = 2 t[4] = 4 return #t
--- pairs order of list
local s = '' for k, v in pairs({5, 6, 7}) do s = s .. k .. '=' .. v .. ' ' end return s
--- pairs order of map
local s = '' for k, v in pairs({a=1, b=2, c=3, d=4, e=5}) do s = s .. k .. '=' .. v .. ' ' end return s
--- pairs order mixed
local s = '' for k, v in pairs({1, 2, x=3, y=4, [10]=5}) do s = s .. k .. '=' .. v .. ' ' end return s
--- next
local k, v = next({7}) return {k, v, next({}) == nil}
--- clear while walking
local t = {a=1, b=2, c=3, d=4} for k in pairs(t) do t[k] = nil end return next(t) == nil
--- numeric keys as float
local t = {} t[1.0] = 'a' return t[1]
--- string keys as numbers
local t = {} t['1'] = 'a' return t[1] == nil
--- pairs order many
local t = {} for i = 1, 40 do t['field' .. i * 7919 % 101] = i end local s = {} for k in pairs(t) do s[#s + 1] = k end return table.concat(s, ' ')
--- pairs order long keys
local t = {} for i = 1, 20 do t[('customer:profile:attribute:'):rep(2) .. i] = i end local s = {} for k, v in pairs(t) do s[#s + 1] = v end return table.concat(s, ' ')
--- pairs order numeric sparse
local t = {} for i = 1, 10 do t[i * 1000] = i end local s = {} for k in pairs(t) do s[#s + 1] = k end return table.concat(s, ' ')
--- pairs order constructor
local s = {} for k in pairs({name = 1, age = 2, city = 3, country = 4, phone = 5, email = 6, zip = 7}) do s[#s + 1] = k end return table.concat(s, ' ')
--- pairs order after insert
local t = {name = 1, age = 2} t.city = 3 t.country = 4 t.phone = nil t.email = 6 local s = {} for k in pairs(t) do s[#s + 1] = k end return table.concat(s, ' ')
--- length with false
local t = {1, false, 3} return #t
--- length after table.remove in loop
local t = {} for i = 1, 10 do t[i] = i end while #t > 3 do table.remove(t) end return #t
--- length after nils at the end
local t = {1, 2, 3, 4, 5, 6, 7, 8} t[8] = nil t[7] = nil t[6] = nil return #t
--- length built backwards
local t = {} for i = 8, 1, -1 do t[i] = i end return #t
--- sort stability
local t = {{1, 'a'}, {1, 'b'}, {0, 'c'}, {1, 'd'}, {0, 'e'}} table.sort(t, function(x, y) return x[1] < y[1] end) local s = '' for _, v in ipairs(t) do s = s .. v[2] end return s
--- sort many equal
local t = {} for i = 1, 40 do t[i] = {i % 4, i} end table.sort(t, function(x, y) return x[1] < y[1] end) local s = {} for _, v in ipairs(t) do s[#s + 1] = v[2] end return table.concat(s, ' ')
--- next after change
local t = {a = 1} local k = next(t) t.a = nil return next(t, k) == nil
--- metatables
local t = setmetatable({}, {__index = function(_, k) return k .. '!' end, __call = function(_, a) return a end, __add = function() return 9 end, __tostring = function() return 'T' end}) return {t.x, t(5), t + 1, tostring(t)}
--- metatable __len
return #setmetatable({}, {__len = function() return 7 end})
--- metatable __pairs
return next(setmetatable({1}, {__pairs = function() return nil end}))
--- metatable __eq
local m = {__eq = function() return true end} return setmetatable({}, m) == setmetatable({}, m)
--- metatable __lt for __le
local m = {__lt = function(a, b) return true end} return setmetatable({}, m) <= setmetatable({}, m)
--- metatable __gc
return type(getmetatable(setmetatable({}, {__gc = function() end})))
--- metatable __mode
return type(setmetatable({}, {__mode = 'k'}))
