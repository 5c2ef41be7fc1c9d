-- Everything about the extension's members that an update could get wrong, without OIDs.
WITH member AS (
  SELECT classid, objid, pg_describe_object(classid, objid, 0) AS name
    FROM pg_depend
   WHERE deptype = 'e' AND refobjid = (SELECT oid FROM pg_extension WHERE extname = 'pg_quorum'))
SELECT 'version ' || extversion FROM pg_extension WHERE extname = 'pg_quorum'
UNION ALL
SELECT 'member ' || name FROM member
UNION ALL
SELECT concat_ws(' ', name, proowner::regrole, proacl, pg_get_functiondef(p.oid))
  FROM member JOIN pg_proc p ON (p.tableoid, p.oid) = (classid, objid)
UNION ALL
SELECT concat_ws(' ', name, relowner::regrole, relacl, reloptions, pg_get_viewdef(c.oid))
  FROM member JOIN pg_class c ON (c.tableoid, c.oid) = (classid, objid)
UNION ALL
SELECT concat_ws(' ', name, 'column', attnum, attname, atttypid::regtype, attacl)
  FROM member JOIN pg_attribute ON ('pg_class'::regclass, attrelid) = (classid, objid)
UNION ALL
SELECT concat_ws(' ', name, 'comment', objsubid, description)
  FROM member JOIN pg_description ON (classoid, objoid) = (classid, objid)
UNION ALL
SELECT concat_ws(' ', name, 'label', objsubid, provider, label)
  FROM member JOIN pg_seclabel ON (classoid, objoid) = (classid, objid)
UNION ALL
SELECT concat_ws(' ', name, 'initial privileges', objsubid, privtype, initprivs)
  FROM member JOIN pg_init_privs ON (classoid, objoid) = (classid, objid)
UNION ALL
SELECT concat_ws(' ', name, 'depends on', objsubid, deptype, refobjid::regrole)
  FROM member JOIN pg_shdepend USING (classid, objid) JOIN pg_database d ON d.oid = dbid
 WHERE datname = current_database()
UNION ALL
SELECT concat_ws(' ', 'schema', nspowner::regrole, nspacl) FROM pg_namespace WHERE nspname = 'quorum'
