CREATE SCHEMA s
---
CREATE DOMAIN s.d AS int CONSTRAINT positive CHECK (VALUE > 0)
---
CREATE TABLE s."T" (id serial PRIMARY KEY, b text DEFAULT 'x')
---
CREATE VIEW v AS SELECT 1 AS a
---
CREATE PROCEDURE s.p(int) LANGUAGE sql AS 'SELECT 1'
---
CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN END'
---
CREATE TRIGGER t BEFORE INSERT ON s."T" EXECUTE FUNCTION f()
---
CREATE POLICY mine ON s."T"
---
CREATE STATISTICS s.both ON id, b FROM s."T"
---
ALTER DEFAULT PRIVILEGES IN SCHEMA s GRANT SELECT ON TABLES TO PUBLIC
---
SET client_min_messages = error
---
CREATE PUBLICATION told FOR TABLE s."T"
---
SELECT lo_create(77)
---
CREATE FUNCTION address(kind text, names text[], args text[]) RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN (SELECT classid::regclass || CASE WHEN kind ~ 'publication |large|of access|tablespace|acl' THEN '' ELSE ': ' || pg_describe_object(classid, objid, objsubid) END FROM pg_get_object_address(kind, names, args)); EXCEPTION WHEN OTHERS THEN RETURN SQLSTATE || ' ' || SQLERRM; END $$
---
SELECT k, n, address(k, n::text[], a::text[]) FROM (VALUES ('table', '{s,T}', '{}'), ('table', '{v}', '{}'), ('table', '{no}', '{}'), ('table', '{}', '{}'), ('table', '{NULL}', '{}'), ('view', '{v}', '{}'), ('index', '{s,T_pkey}', '{}'), ('index', '{v}', '{}'), ('sequence', '{s,T_id_seq}', '{}'), ('materialized view', '{v}', '{}'), ('stone', '{a}', '{}'), ('toast table', '{a}', '{}')) v(k, n, a)
---
SELECT k, n, address(k, n::text[], a::text[]) FROM (VALUES ('table column', '{s,T,id}', '{}'), ('table column', '{s,T,no}', '{}'), ('table column', '{v}', '{}'), ('default value', '{s,T,b}', '{}'), ('default value', '{v,a}', '{}'), ('table constraint', '{s,T,T_pkey}', '{}'), ('table constraint', '{s,T,no}', '{}'), ('trigger', '{s,T,t}', '{}'), ('trigger', '{t}', '{}'), ('policy', '{s,T,mine}', '{}'), ('policy', '{v,no}', '{}'), ('rule', '{v,_RETURN}', '{}'), ('rule', '{v,no}', '{}')) v(k, n, a)
---
SELECT k, n, address(k, n::text[], a::text[]) FROM (VALUES ('function', '{f}', '{}'), ('function', '{pg_catalog,lower}', '{text}'), ('function', '{no}', '{int4}'), ('function', '{s,p}', '{int4}'), ('procedure', '{s,p}', '{int4}'), ('procedure', '{f}', '{}'), ('aggregate', '{sum}', '{int8}'), ('aggregate', '{lower}', '{text}'), ('operator', '{+}', '{int4,int4}'), ('operator', '{+}', '{int4}'), ('type', '{s.d}', '{}'), ('type', '{int4[]}', '{}'), ('type', '{no}', '{}'), ('type', '{a,b}', '{}'), ('cast', '{int8}', '{int4}'), ('cast', '{date}', '{int4}'), ('domain constraint', '{s.d}', '{positive}'), ('domain constraint', '{s.d}', '{no}')) v(k, n, a)
---
SELECT k, n, address(k, n::text[], a::text[]) FROM (VALUES ('schema', '{s}', '{}'), ('schema', '{no}', '{}'), ('schema', '{a,b}', '{}'), ('role', '{pg_monitor}', '{}'), ('role', '{no}', '{}'), ('database', '{no}', '{}'), ('language', '{plpgsql}', '{}'), ('extension', '{no}', '{}'), ('access method', '{btree}', '{}'), ('tablespace', '{pg_default}', '{}'), ('server', '{no}', '{}'), ('event trigger', '{no}', '{}'), ('subscription', '{no}', '{}'), ('publication', '{told}', '{}'), ('large object', '{77}', '{}'), ('large object', '{78}', '{}'), ('large object', '{x}', '{}')) v(k, n, a)
---
SELECT k, n, address(k, n::text[], a::text[]) FROM (VALUES ('collation', '{C}', '{}'), ('collation', '{no}', '{}'), ('statistics object', '{s,both}', '{}'), ('statistics object', '{both}', '{}'), ('text search configuration', '{english}', '{}'), ('text search dictionary', '{pg_catalog,simple}', '{}'), ('text search template', '{no,simple}', '{}'), ('conversion', '{no}', '{}'), ('operator class', '{btree,int4_ops}', '{}'), ('operator class', '{btree,no}', '{}'), ('operator family', '{btree,integer_ops}', '{}'), ('operator family', '{btree}', '{}'), ('operator of access method', '{btree,integer_ops,1}', '{int4,int8}'), ('function of access method', '{btree,integer_ops,9}', '{int4,int4}'), ('publication relation', '{s,T}', '{told}'), ('publication relation', '{v}', '{told}'), ('publication namespace', '{s}', '{told}'), ('default acl', '{pg_monitor,s}', '{r}'), ('default acl', '{pg_monitor}', '{z}'), ('transform', '{int4}', '{sql}')) v(k, n, a)
---
SELECT address('default acl', ARRAY[current_user::text, 's'], '{r}')
---
SELECT deptype FROM pg_get_object_address('table column', '{s,T,id}', '{}') a JOIN pg_depend d ON (refclassid, refobjid, refobjsubid) = (a.classid, a.objid, a.objsubid) AND d.classid = 'pg_class'::regclass
