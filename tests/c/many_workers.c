/* A preloaded library that requests eight background workers, which end immediately. */
#include "postgres.h"

#include "fmgr.h"
#include "postmaster/bgworker.h"

PG_MODULE_MAGIC;

PGDLLEXPORT void _PG_init(void);
PGDLLEXPORT void idle_main(Datum argument);

void idle_main(Datum argument)
{
}

void _PG_init(void)
{
	BackgroundWorker worker = {
		.bgw_name = "one of many",
		.bgw_flags = BGWORKER_SHMEM_ACCESS,
		.bgw_start_time = BgWorkerStart_RecoveryFinished,
		.bgw_restart_time = BGW_NEVER_RESTART,
		.bgw_library_name = LIBRARY,
		.bgw_function_name = "idle_main",
	};

	for (int count = 0; count < 8; count++)
		RegisterBackgroundWorker(&worker);
}
