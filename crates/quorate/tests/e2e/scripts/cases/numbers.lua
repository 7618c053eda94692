--- tostring numbers
return {tostring(1e15), tostring(2^53), tostring(1e14), tostring(123456789012345), tostring(0.1), tostring(1/3), tostring(-0.0), tostring(1e100), tostring(3.0)}
--- tostring inf nan
return {tostring(1/0), tostring(-1/0), tostring(0/0)}
--- number concatenation
return {1 .. '', 1.0 .. '', 1e15 .. '', 2^53 .. '', 0.1 .. '', (0.1 + 0.2) .. ''}
--- tonumber
return {tostring(tonumber('0x10')), tostring(tonumber('10', 2)), tostring(tonumber(' 5 ')), tostring(tonumber('1e3')), tostring(tonumber('abc')), tostring(tonumber('')), tostring(tonumber('1_000')), tostring(tonumber('0b11')), tostring(tonumber('inf')), tostring(tonumber('nan')), tostring(tonumber('ff', 16))}
--- tonumber of nil
return {pcall(tonumber, nil)}
--- tonumber of nothing
return {pcall(tonumber)}
--- arithmetic on strings
return {'10' + 5, '3' * '4', 10 .. 20}
--- division and modulo
return {7 / 2 == 3.5, -7 % 3, 7 % -3, 5.5 % 2 == 1.5, math.floor(7 / 2), 2 ^ 10}
--- big integers
return {tostring(9007199254740993), tostring(2^63), tostring(9223372036854775807), 9223372036854775807 == 9223372036854775808}
--- number 0xffffffffffffffff
return tostring(0xffffffffffffffff)
--- hex float
return tostring(0x1p4)
--- for initial
for i = 'x', 2 do end
--- for initial numeric string
local n = 0 for i = '1', '3' do n = n + i end return n
--- for limit
for i = 1, nil do end
--- for float steps
local n = 0 for i = 0, 1, 0.1 do n = n + 1 end return n
--- percent
return tostring(7 / 3) .. ' ' .. tostring(2 / 3 * 100)
--- big incr
redis.call('SET', 'a', '9007199254740992') return redis.call('INCR', 'a') .. ''
--- tonumber of big
return tonumber('9007199254740993') == 9007199254740992
--- negative zero
return {tostring(0 * -1), 0 * -1 .. '', string.format('%d', -0.0)}
--- % of negative float
return tostring(-5.5 % 2)
--- % by zero
return {tostring(5 % 0) ~= '5', tostring(1 % math.huge), tostring(-1 % math.huge)}
