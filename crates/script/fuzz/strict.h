/* Makes Lua 5.1 collect garbage and reallocate its stacks far more often, to expose unrooted
   objects and stale pointers. See fuzz_targets/run.rs. */
#ifndef strict_h
#define strict_h

#include <assert.h>
#define lua_assert(holds) assert(holds)
#define HARDSTACKTESTS
#define LUA_CORE
#define loslib_c

#include "lgc.h"
#include "ldo.h"

static unsigned chances;

#undef luaC_checkGC
#define luaC_checkGC(L) \
	{ \
		luaD_reallocstack(L, L->stacksize - EXTRA_STACK - 1); \
		if (++chances % 16 == 0 && G(L)->GCthreshold < MAX_LUMEM) /* it is not stopped */ \
			luaC_fullgc(L); \
	}

#endif
