/* A preloaded library whose worker runs once, at the end of recovery. */
#include "postgres.h"

#include "fmgr.h"
#include "postmaster/bgworker.h"

PG_MODULE_MAGIC;

PGDLLEXPORT void _PG_init(void);
PGDLLEXPORT void run_once(Datum unused);

void
run_once(Datum unused)
{
	elog(LOG, "the one-shot worker runs");
}

void
_PG_init(void)
{
	BackgroundWorker worker = {0};

	worker.bgw_flags = BGWORKER_SHMEM_ACCESS;
	worker.bgw_start_time = BgWorkerStart_RecoveryFinished;
	worker.bgw_restart_time = BGW_NEVER_RESTART;
	strlcpy(worker.bgw_name, "one shot", BGW_MAXLEN);
	strlcpy(worker.bgw_library_name, LIBRARY, BGW_MAXLEN);
	strlcpy(worker.bgw_function_name, "run_once", BGW_MAXLEN);
	RegisterBackgroundWorker(&worker);
}
