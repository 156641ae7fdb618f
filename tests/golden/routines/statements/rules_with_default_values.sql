CREATE TABLE things (a int)
---
CREATE TABLE counted (n int GENERATED ALWAYS AS IDENTITY, what text DEFAULT 'gone')
---
CREATE RULE counts AS ON DELETE TO things WHERE old.a > 1 DO ALSO INSERT INTO counted DEFAULT VALUES
---
CREATE RULE also AS ON INSERT TO things DO ALSO INSERT INTO counted DEFAULT VALUES
---
INSERT INTO things VALUES (1)
---
INSERT INTO things VALUES (2), (3)
---
SELECT pg_get_ruledef(oid) FROM pg_rewrite WHERE ev_class = 'things'::regclass ORDER BY rulename
---
ALTER TABLE counted RENAME TO tally
---
DELETE FROM things
---
DELETE FROM things
---
SELECT * FROM tally ORDER BY n
---
DROP TABLE tally
