--- long brackets
return [==[
a]]b]==]
--- long comment
--[[ x
y ]] return --[==[ ]] ]==] 5
--- comments
-- hello
return 1 -- the end
--- goto
for i = 1, 3 do if i == 2 then goto continue end ::continue:: end return 1
--- goto as name
local goto = 5 return goto
--- continue as name
local continue = 5 continue = continue + 1 return continue
--- continue as call
local function continue() return 7 end continue() return continue()
--- type as name
local type = 5 return type
--- type as function
local t = type('x') return t
--- export as name
local export = 1 export = 2 return export
--- const as name
local const = 1 const = 2 return const
--- escapes
return '\65\066\n\t\\\'\"'
--- escape x
return '\x41'
--- escape unknown
return '\q\d'
--- escape z
return 'a\z
  b'
--- escape newline
return 'a\
b'
--- escape u
return '\u{41}'
--- bad decimal escape
return '\300'
--- backtick
return `x`
--- interpolation-like comment
return '{a}'
--- integer division
return 7 // 2
--- bitwise operators
return 7 & 2
--- compound assignment
local a = 1 a += 1 return a
--- not equal
return 1 != 2
--- semicolons
local a = 1; local b = 2; return a + b;
--- empty statement
;;return 1
--- return in the middle
do return 5 end return 6
--- return without value
return
--- break in the middle
while true do do break end end return 1
--- shebang
#!lua flags=no-writes
return 5
--- shebang line number
#!lua flags=no-writes

error('x')
--- shebang with a tab and quotes
#!lua	flags="no-writes"
return 5
--- shebang with an open quote
#!lua flags='
return 5
--- shebang name
#!lua name=mylib
return 5
--- shebang bad
#!python
return 5
--- compile error
return return
--- compile error unfinished string
return 'abc
--- compile error end
if true then return 1
--- compile error symbol
local x = = 5
--- compile error near
foo bar
--- ambiguous call
local f = print
(function() end)()
--- number formats in source
return {0xff, 1e3, .5 == 0.5, 5. == 5, 0x.8 == 0.5}
--- number with letters
return 3x
--- local limit 200
local t = {} for i = 1, 201 do t[i] = 'local a' .. i .. ' = ' .. i end return {loadstring(table.concat(t, '\n'))}
--- local limit 199
local t = {} for i = 1, 199 do t[i] = 'local a' .. i .. ' = ' .. i end return type(loadstring(table.concat(t, '\n')))
--- upvalue limit 61
local t = {} for i = 1, 61 do t[i] = 'local a' .. i .. ' = ' .. i end t[#t+1] = 'return function() return a1' for i = 2, 61 do t[#t+1] = '+a' .. i end t[#t+1] = ' end' return type(loadstring(table.concat(t, '\n')))
--- numeric for with large
local n = 0 for i = 2^53 - 2, 2^53 - 1 do n = n + 1 end return n
--- table with trailing separators
return #{1, 2, 3,}
--- field names of keywords
return ({['end'] = 5})['end']
--- parenthesised vararg
local function f() return 1, 2, 3 end return {(f())}
--- multiple assignment
local a, b = 1, 2 a, b = b, a return {a, b}
