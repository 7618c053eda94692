--- keys and args | k1 k2 | a1
return {KEYS[1], KEYS[2], ARGV[1], #KEYS, #ARGV, KEYS[3] == nil}
--- call
redis.call('SET', 'a', 5) return {redis.call('INCRBY', 'a', 3), redis.call('GET', 'a'), redis.call('GET', 'none')}
--- call error
redis.call('SET', 'a', 'x') return redis.call('INCR', 'a')
--- pcall error is a table
redis.call('SET', 'a', 'x') local r = redis.pcall('INCR', 'a') return {type(r), r.err}
--- lua pcall of call
redis.call('SET', 'a', 'x') local ok, e = pcall(redis.call, 'INCR', 'a') return {tostring(ok), type(e), tostring(e)}
--- return error
return {err='My Error'}
--- error_reply
return redis.error_reply('My Error')
--- status_reply
return redis.status_reply('FINE')
--- timestamp in milliseconds
return {tostring(1700000000123), 1700000000123 .. '', tostring(1700000000123456)}
--- timestamp to redis
redis.call('SET', 'a', 1700000000123456) return redis.call('GET', 'a')
--- float to redis
redis.call('SET', 'a', 0.1 + 0.2) return redis.call('GET', 'a')
--- reply of numbers
return {3.99, -3.99, 2^53, 1e3, 0.5}
--- nil in replies
return {1, nil, 3}
--- redis.setresp
redis.setresp(3) return redis.call('HGETALL', 'x')
--- redis constants
return {redis.LOG_WARNING, redis.REPL_ALL}
--- redis.log
return redis.log(redis.LOG_DEBUG, 'x')
--- redis unknown field
return redis.foo
--- call without arguments
return redis.call()
--- call with table
return redis.call('SET', 'a', {})
--- call with boolean
return redis.call('SET', 'a', true)
--- call with nil
return redis.call('SET', 'a', nil)
--- call unknown
return redis.call('FOO')
--- call wrong arity
return redis.call('GET')
--- replies of false and true
return {true, false, 1}
--- hgetall to map
redis.call('HSET', 'h', 'a', 1, 'b', 2) local r = redis.call('HGETALL', 'h') local m = {} for i = 1, #r, 2 do m[r[i]] = r[i + 1] end return {m.a, m.b}
--- zrange with scores
redis.call('ZADD', 'z', 1.5, 'a', 2, 'b') return redis.call('ZRANGE', 'z', 0, -1, 'WITHSCORES')
--- time
return #redis.call('TIME')
--- lock release | lock | token
if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end
--- window key by division
local now = 1700000123 return 'w:' .. now / 60
--- window key by floor
local now = 1700000123 return 'w:' .. math.floor(now / 60)
--- window key by modulo
local now = 1700000123 return 'w:' .. (now - now % 60)
--- milliseconds from TIME
local s, us = 1700000123, 456789 return {tostring(s * 1000 + us / 1000), tostring(s * 1000 + math.floor(us / 1000)), s * 1000000 + us .. '', (s + us / 1000000) .. ''}
--- member with float score
redis.call('ZADD', 'z', 0.1 + 0.2, 'a') return redis.call('ZSCORE', 'z', 'a')
--- compare score texts
redis.call('ZADD', 'z', 0.5, 'a') return redis.call('ZSCORE', 'z', 'a') == tostring(0.5)
--- length of mget result
redis.call('SET', 'a', 1) local r = redis.call('MGET', 'a', 'b', 'c') return #r
--- unpack of mget result
redis.call('SET', 'a', 1) return {unpack(redis.call('MGET', 'a', 'b'))}
--- string keys of numbers
local t = {} t[redis.call('INCR', 'a')] = 'x' return t[1]
--- incr result as key
return 'id:' .. redis.call('INCR', 'a')
