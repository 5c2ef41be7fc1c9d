/*
 * Writes WAL and checks for interrupts while it holds a relation's extension lock, as a bulk load does when other sessions
 * insert into its table.
 */
#include "postgres.h"

#include "access/relation.h"
#include "access/xlog.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "replication/message.h"
#include "storage/lmgr.h"

PG_MODULE_MAGIC;

PG_FUNCTION_INFO_V1(write_while_extending);

Datum
write_while_extending(PG_FUNCTION_ARGS)
{
	Relation	relation = relation_open(PG_GETARG_OID(0), RowExclusiveLock);
	Size		bytes = PG_GETARG_INT32(1);

	LockRelationForExtension(relation, ExclusiveLock);
#if PG_VERSION_NUM >= 170000
	XLogFlush(LogLogicalMessage("", palloc0(bytes), bytes, true, false));
#else
	XLogFlush(LogLogicalMessage("", palloc0(bytes), bytes, true));
#endif
	CHECK_FOR_INTERRUPTS();
	UnlockRelationForExtension(relation, ExclusiveLock);
	relation_close(relation, NoLock);
	PG_RETURN_VOID();
}
