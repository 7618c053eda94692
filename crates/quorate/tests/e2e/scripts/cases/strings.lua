--- format d
return {string.format('%d', 3.0), string.format('%d', '10'), string.format('%5.2f|%-5d|%05d', 3.14159, 42, 42)}
--- format d of fraction
return {pcall(string.format, '%d', 3.7)}
--- format g17
return string.format('%.17g', 0.1)
--- format q
return string.format('%q', 'a "b"\n\0c\\')
--- format x
return {string.format('%x %X %o %c %e %i %u', 255, 255, 8, 65, 12345.678, 5, 7)}
--- format x of negative
return {pcall(string.format, '%x', -1)}
--- format s
return {pcall(string.format, '%s %s', 1, 'x')}
--- format s of nil
return {pcall(string.format, '%s', nil)}
--- format s of table is error
return {pcall(function() return (string.format('%s', {}):gsub('0x%x+', 'ADDR')) end)}
--- format s of boolean
return {pcall(string.format, '%s', true)}
--- format missing argument
return {pcall(string.format, '%d')}
--- format percent
return {pcall(string.format, '100%%')}
--- format invalid
return {pcall(string.format, '%y', 1)}
--- gsub
return {(('hello world'):gsub('o', '0')), (('abc'):gsub('%w', '%0%0')), (('a,b,c'):gsub(',', ';', 1))}
--- gsub with %z
return {(('a\0b'):gsub('%z', '-')), (('abc'):find('b', 1, true))}
--- gmatch
local t = {} for k, v in ('a=1,b=2'):gmatch('(%w+)=(%w+)') do t[#t + 1] = k .. v end return t
--- gfind
return string.gfind == nil
--- string methods
return {('abc'):upper(), ('ABC'):lower(), ('abc'):reverse(), ('abc'):len(), ('abc'):rep(2), ('abc'):sub(-2), ('abc'):byte(1, -1)}
--- string.char
return {string.char(72, 105), pcall(string.char, 256)}
--- string.split
return string.split == nil
--- string comparison with utf8
return {'é' > 'z', 'a\255' > 'b'}
--- string buffer
local s = '' for i = 1, 100 do s = s .. i end return #s
--- format f
return {string.format('%.0f', 1700000123456789), string.format('%.2f', 2.345), string.format('%s', 0.1 + 0.2), string.format('%5s|%-5s|', 'a', 'b')}
--- string.find with special
return {('a.b'):find('.', 1, true), ('a+b'):find('+', 1, true), ('x'):find('')}
--- upper of bytes
return ('é'):upper() == 'é'
