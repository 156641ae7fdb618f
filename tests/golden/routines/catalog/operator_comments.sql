CREATE OPERATOR === (leftarg = int, rightarg = int, function = int4eq)
---
COMMENT ON OPERATOR === (int, int) IS 'the same'
---
SELECT obj_description(oid, 'pg_operator'), (SELECT description FROM pg_description WHERE objoid = o.oid AND classoid = 'pg_operator'::regclass) FROM pg_operator o WHERE oprname = '==='
---
COMMENT ON OPERATOR === (int, int) IS NULL
---
SELECT obj_description(oid, 'pg_operator') FROM pg_operator WHERE oprname = '==='
---
COMMENT ON OPERATOR === (int, text) IS 'none'
