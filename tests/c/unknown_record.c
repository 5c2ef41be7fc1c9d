/*
 * Writes a WAL record of a kind that PostgreSQL does not have, as a defective extension might.
 */
#include "postgres.h"

#include "access/rmgr.h"
#include "access/xloginsert.h"
#include "fmgr.h"
#include "utils/pg_lsn.h"

PG_MODULE_MAGIC;

PG_FUNCTION_INFO_V1(write_unknown_record);

/* Returns the record's end. */
Datum
write_unknown_record(PG_FUNCTION_ARGS)
{
	char		data = 0;

	XLogBeginInsert();
	XLogRegisterData(&data, 1);
	PG_RETURN_LSN(XLogInsert(RM_XLOG_ID, 0xC0));
}
