//! Generates valid Lua from arbitrary bytes. It targets the weak spots of C code: extreme numbers,
//! tables modified during iteration, errors and coroutines inside callbacks, and allocation
//! failures.

/// The productions of each `$X`. The first of each terminates; it is chosen once the input is
/// exhausted or the nesting is too deep.
const RULES: &[(u8, &[&str])] = &[
    (b'S', STATEMENTS),
    (b'E', EXPRESSIONS),
    (b'N', NUMBERS),
    (b'Q', TEXTS),
    (b'V', &["a", "b", "c", "d", "e", "f"]),
    (b'O', &["+", "..", "==", "<", "and", "or", "-", "*", "/", "%", "^", "~=", "<=", ">", ">="]),
    (b'F', FUNCTIONS),
    (b'K', &["x", "__index", "__newindex", "__call", "__concat", "__eq", "__lt", "__le", "__gc"]),
    (b'M', &["len", "sub", "rep", "format", "gsub", "find", "byte", "upper", "gmatch", "x"]),
];

const STATEMENTS: &[&str] = &[
    "$V = 1",
    "$V = $E",
    "$V, $V = $E, $E",
    "local $V = $E",
    "t[$E] = $E",
    "t.$K = $E",
    "$S; $S",
    "$S; $S; $S",
    "pcall($E, $E, $E)",
    "if $E then $S else $S end",
    "if $E then $S elseif $E then $S end",
    "if $E then return $E, $E end",
    "for i = 1, 9 do $S end",
    "for i = $N, $N, $N do $S end",
    "for k, v in next, t do t[k] = $E; $S end",
    "for k, v in pairs($E) do $S end",
    "for $V in $E do $S end",
    "while $E do $S; break end",
    "repeat local $V = $E; $S until $E",
    "local function $V(...) $S; return $V(...) end",
    "setmetatable(t, {$K = $E, $K = $E, __mode = $Q})",
    "table.sort(t, function(x, y, ...) $S; return $E end)",
    "s = s .. $E",
    "error($E, $N)",
];

const EXPRESSIONS: &[&str] = &[
    "$V",
    "t",
    "s",
    "nil",
    "$N",
    "$Q",
    "$E $O $E",
    "($E) $O ($E)",
    "not $E",
    "- $E",
    "# $E",
    "...",
    "(...)",
    "{$E, $E, $E}",
    "{$E, [$E] = $E, $K = $E, ...}",
    "function(...) $S; return $E end",
    "function(x, ...) $S; return x, $E, ... end",
    "($E)[$E]",
    "($E)($E, $E)",
    "($E):$M($E, $E)",
    "$F",
    "$F($E)",
    "$F($E, $E)",
    "$F($E, $E, $E)",
    "$F($E, $E, $E, $E)",
    "(pcall($F, $E, $E, $E))",
    "select(2, pcall($E, $E))",
    "xpcall(function(...) $S end, function(x, ...) $S; return $E end)",
    "setmetatable({$E}, {$K = $E, $K = $E, __tostring = $E, __len = $E, __metatable = $E})",
    "coroutine.create(function(...) $S; coroutine.yield($E); $S; return $E end)",
    "coroutine.wrap(function(...) $S; coroutine.yield($E, ...); return $E end)($E)",
    "coroutine.resume($V, $E)",
    "loadstring($Q .. $Q, $E)",
    "loadstring([=$D[ local a, t, s = ...; $S; return $E ]=$D], $Q)",
    "load(function(...) $S; return $E end, $Q)",
    "string.format($Q, $E, $E)",
    "('x'):rep($N):gsub($Q, $E)",
    "unpack($E, $N, $N)",
    "redis.pcall($Q, $E, $E)",
    "redis.call('RAW', $Q)",
];

const NUMBERS: &[&str] = &[
    "1",
    "0",
    "2",
    "-1",
    "7",
    "0.5",
    "100",
    "255",
    "5000",
    "7999",
    "70000",
    "2^31",
    "(2^31 - 1)",
    "(-2^31)",
    "2^32",
    "2^53",
    "-2^63",
    "1e15",
    "1e308",
    "-1e308",
    "(1/0)",
    "(-1/0)",
    "(0/0)",
];

const TEXTS: &[&str] = &[
    "'x'",
    "''",
    "'\\0'",
    "'a b,c=1'",
    "'10'",
    "'0x7fffffff'",
    "'1e400'",
    "'kv'",
    "'#'",
    "'return '",
    "'(x) = '",
    "'[==['",
    "'\\27Lua'",
    "'%d %s %q'",
    "'%099.99f%c%5s'",
    "'(.-)(%w*)'",
    "'%b()()'",
    "'[^%z-\\255]+'",
    "'>i4 d s0'",
    "'{\"a\":[1,null,1e999,\"\\\\u00e9\"]}'",
    "('x'):rep(3000)",
    "(s .. 'y')",
    "tostring($E)",
];

const FUNCTIONS: &[&str] = &[
    "type",
    "tostring",
    "tonumber",
    "unpack",
    "select",
    "next",
    "pairs",
    "ipairs",
    "rawget",
    "rawset",
    "rawequal",
    "setmetatable",
    "getmetatable",
    "assert",
    "error",
    "pcall",
    "xpcall",
    "load",
    "loadstring",
    "collectgarbage",
    "gcinfo",
    "table.insert",
    "table.remove",
    "table.concat",
    "table.sort",
    "table.getn",
    "table.setn",
    "table.maxn",
    "table.foreach",
    "table.foreachi",
    "string.byte",
    "string.char",
    "string.dump",
    "string.find",
    "string.format",
    "string.gmatch",
    "string.gsub",
    "string.len",
    "string.lower",
    "string.match",
    "string.rep",
    "string.reverse",
    "string.sub",
    "string.upper",
    "math.fmod",
    "math.modf",
    "math.frexp",
    "math.ldexp",
    "math.max",
    "math.random",
    "math.randomseed",
    "coroutine.create",
    "coroutine.resume",
    "coroutine.running",
    "coroutine.status",
    "coroutine.wrap",
    "coroutine.yield",
    "cjson.encode",
    "cjson.decode",
    "cmsgpack.pack",
    "cmsgpack.unpack",
    "cmsgpack.unpack_limit",
    "struct.pack",
    "struct.unpack",
    "struct.size",
    "bit.tohex",
    "bit.lshift",
    "bit.bswap",
    "bit.band",
    "redis.call",
    "redis.sha1hex",
    "redis.error_reply",
    "redis.status_reply",
    "redis.setresp",
    "redis.log",
    "redis.acl_check_cmd",
];

/// The maximum nesting of productions.
const DEPTH_MAX: usize = 12;

const TEXT_BYTES_MAX: usize = 16 << 10;

/// Generates the script that `bytes` select.
pub(crate) fn script(bytes: &[u8]) -> String {
    let mut text =
        String::from("local a, b, c, d, e, f, t, s = 1, 'x', {}, ARGV, type, 0, {}, ''\n");
    let mut bytes = bytes.iter().copied();
    while bytes.len() > 0 && text.len() < TEXT_BYTES_MAX {
        text.push_str("pcall(function(...) ");
        write(b'S', 0, &mut bytes, &mut text);
        text.push_str(" end, t, s)\n");
    }
    text + "return a, b, t"
}

fn write(rule: u8, depth: usize, bytes: &mut impl Iterator<Item = u8>, text: &mut String) {
    if rule == b'D' {
        // Nested long strings need brackets of different levels.
        return text.extend(std::iter::repeat_n('=', depth));
    }
    let found = RULES.iter().find(|(name, _)| *name == rule);
    let (_, choices) = found.unwrap_or_else(|| panic!("no rule ${}", char::from(rule)));
    let goes_on = depth < DEPTH_MAX && text.len() < TEXT_BYTES_MAX;
    let chosen = if goes_on { bytes.next().map_or(0, usize::from) % choices.len() } else { 0 };
    let mut parts = choices[chosen].split('$');
    text.push_str(parts.next().unwrap_or_default());
    for part in parts {
        write(part.as_bytes()[0], depth + 1, bytes, text);
        text.push_str(&part[1..]);
    }
}
