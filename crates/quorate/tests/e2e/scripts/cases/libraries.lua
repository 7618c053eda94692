--- sha1hex
return redis.sha1hex('abc')
--- cjson
return {cjson.encode({a={1,2,3}}), cjson.encode({}), cjson.decode('{"a":[1,2.5,"x"]}').a[2] == 2.5, cjson.encode({1.5, 3, 1e20, true, cjson.null})}
--- cmsgpack
local t = cmsgpack.unpack(cmsgpack.pack({1, 'a', {b=2}, 1.5})) return {t[1], t[2], t[3].b, tostring(t[4])}
--- struct
return {struct.pack('>I2', 258), struct.unpack('>I2', '\1\2'), struct.size('>I4')}
--- bit
return {bit.band(0xff, 0x0f), bit.bor(1, 2), bit.tohex(255), bit.lshift(1, 31), bit.bnot(0)}
--- pairs order of cjson
return cjson.encode({id=1, name='x', age=5, tags={1}})
--- math.random
math.randomseed(5) return {math.random(1000), math.random(1000), math.random(10, 20)}
--- math.random unseeded
return {math.random(1000), math.random(1000)}
--- math
return {math.floor(3.7), math.ceil(3.2), math.max(1, 5, 3), math.min(4, 2), math.abs(-5), math.huge > 1, math.pi > 3.14, math.fmod(7, 3), math.modf(3.7)}
--- math old names
return {math.mod == nil, math.pow(2, 3), math.log10(100), math.ldexp(1, 3), math.frexp(8)}
--- math.floor of string
return math.floor('3.7')
--- math.log with base
return {tostring(math.log(8)), tostring(math.log(8, 2))}
--- os.clock
return type(os.clock())
--- os.time
return {pcall(function() return os.time() end)}
--- os.date
return {pcall(function() return os.date() end)}
--- os.clock is not zero
local a = os.clock() for i = 1, 1e5 do end return os.clock() > a
--- pairs order of json
return cjson.encode(cjson.decode('{"id":7,"name":"n","email":"e","created":1,"updated":2,"tags":["a"],"address":{"street":"s","city":"c","zip":"z"},"active":true,"score":1.5}'))
--- cmsgpack order
return redis.sha1hex(cmsgpack.pack({name = 1, age = 2, city = 3, country = 4}))
--- json of sum
return cjson.encode({total = 0.1 + 0.2, big = 1700000123456789})
