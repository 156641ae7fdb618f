CREATE ROLE local_member
---
CREATE ROLE local_guest ROLE local_member
---
SELECT set_config('app.login', session_user, false) IS NULL
---
SET app.tenant = 'a'
---
SET TIME ZONE 'Asia/Tokyo'
---
SET search_path = public
---
SET statement_timeout = '1h'
---
BEGIN
---
SET LOCAL app.tenant TO DEFAULT
---
SET LOCAL TIME ZONE DEFAULT
---
SET LOCAL search_path = DEFAULT
---
SET LOCAL statement_timeout TO DEFAULT
---
SELECT current_setting('app.tenant'), current_setting('TimeZone') = 'Asia/Tokyo', current_setting('search_path'), current_setting('statement_timeout')
---
COMMIT
---
SELECT current_setting('app.tenant'), current_setting('TimeZone') = 'Asia/Tokyo', current_setting('search_path'), current_setting('statement_timeout')
---
BEGIN
---
SET LOCAL app.tenant TO DEFAULT
---
SET LOCAL TIME ZONE DEFAULT
---
SET LOCAL search_path = DEFAULT
---
SET LOCAL statement_timeout TO DEFAULT
---
SELECT current_setting('app.tenant'), current_setting('TimeZone') = 'Asia/Tokyo', current_setting('search_path'), current_setting('statement_timeout')
---
ROLLBACK
---
SELECT current_setting('app.tenant'), current_setting('TimeZone') = 'Asia/Tokyo', current_setting('search_path'), current_setting('statement_timeout')
---
BEGIN
---
SET LOCAL TIME ZONE LOCAL
---
SELECT set_config('app.tenant', NULL, true), set_config('search_path', NULL, true)
---
SELECT current_setting('app.tenant'), current_setting('TimeZone') = 'Asia/Tokyo', current_setting('search_path'), current_setting('statement_timeout')
---
COMMIT
---
SELECT current_setting('app.tenant'), current_setting('TimeZone') = 'Asia/Tokyo', current_setting('search_path'), current_setting('statement_timeout')
---
SET LOCAL app.tenant TO DEFAULT
---
SHOW app.tenant
---
SELECT set_config('app.tenant', NULL, true), current_setting('app.tenant')
---
SHOW app.tenant
---
DO $$ BEGIN SET LOCAL app.tenant TO DEFAULT; RAISE NOTICE '<%>', current_setting('app.tenant'); COMMIT; RAISE NOTICE '<%>', current_setting('app.tenant'); END $$
---
BEGIN
---
SET LOCAL app.tenant TO DEFAULT
---
COMMIT AND CHAIN
---
SHOW app.tenant
---
SET app.tenant = 'b'
---
SET LOCAL app.tenant TO DEFAULT
---
SHOW app.tenant
---
COMMIT
---
SHOW app.tenant
---
BEGIN
---
SET LOCAL app.tenant = 'c'
---
SAVEPOINT s
---
SET LOCAL app.tenant TO DEFAULT
---
SHOW app.tenant
---
ROLLBACK TO s
---
SHOW app.tenant
---
SET LOCAL app.tenant TO DEFAULT
---
RELEASE s
---
SHOW app.tenant
---
COMMIT
---
SHOW app.tenant
---
BEGIN
---
SET LOCAL app.unknown TO DEFAULT
---
COMMIT
---
SHOW app.unknown
---
SELECT set_config('unknown', NULL, true)
---
SELECT set_config('app.tenant', NULL, NULL)
---
SHOW app.tenant
---
SET app.tenant = 'a'
---
CREATE FUNCTION plain(command text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN EXECUTE command; RETURN current_setting('app.tenant'); END $$
---
CREATE FUNCTION clause(command text) RETURNS text LANGUAGE sql SET app.tenant = 'clause' AS 'SELECT plain(command)'
---
CREATE FUNCTION other_clause(command text) RETURNS text LANGUAGE sql SET work_mem = '1MB' AS 'SELECT plain(command)'
---
BEGIN
---
SET LOCAL app.tenant = 'outer'
---
SELECT plain($$SET LOCAL app.tenant TO DEFAULT$$), current_setting('app.tenant')
---
COMMIT
---
SHOW app.tenant
---
BEGIN
---
SET LOCAL app.tenant = 'outer'
---
SELECT other_clause($$SET LOCAL app.tenant TO DEFAULT$$), current_setting('app.tenant')
---
COMMIT
---
SHOW app.tenant
---
BEGIN
---
SET LOCAL app.tenant = 'outer'
---
SELECT clause($$SET LOCAL app.tenant TO DEFAULT$$), current_setting('app.tenant')
---
COMMIT
---
SHOW app.tenant
---
BEGIN
---
SET LOCAL app.tenant = 'outer'
---
SELECT clause($$SELECT set_config('app.tenant', NULL, true)$$), current_setting('app.tenant')
---
COMMIT
---
SHOW app.tenant
---
BEGIN
---
SET LOCAL app.tenant = 'outer'
---
SELECT clause($$SET app.tenant = 'a'$$), current_setting('app.tenant')
---
COMMIT
---
SHOW app.tenant
---
BEGIN
---
SET LOCAL app.tenant = 'outer'
---
SELECT clause($$SET app.tenant = 'b'; SET LOCAL app.tenant TO DEFAULT$$), current_setting('app.tenant')
---
COMMIT
---
SHOW app.tenant
---
BEGIN
---
SET LOCAL app.tenant = 'outer'
---
SELECT clause($$DO 'BEGIN RESET app.tenant; RAISE division_by_zero; EXCEPTION WHEN division_by_zero THEN END'$$), current_setting('app.tenant')
---
COMMIT
---
SHOW app.tenant
---
BEGIN
---
SET LOCAL app.tenant = 'outer'
---
SELECT clause($$SELECT clause('RESET app.tenant')$$), current_setting('app.tenant')
---
COMMIT
---
SHOW app.tenant
---
BEGIN
---
SET LOCAL app.tenant = 'outer'
---
SELECT clause($$RESET app.tenant$$), current_setting('app.tenant')
---
COMMIT
---
SHOW app.tenant
---
CREATE FUNCTION who() RETURNS text LANGUAGE sql AS $$ SELECT replace(concat_ws(' ', session_user, current_user, current_setting('role'), current_setting('is_superuser')), current_setting('app.login'), 'login') $$
---
SET ROLE local_guest
---
BEGIN
---
SET LOCAL role TO DEFAULT
---
SELECT who()
---
COMMIT
---
SELECT who()
---
BEGIN
---
SELECT set_config('role', NULL, true)
---
SELECT who()
---
COMMIT
---
SELECT who()
---
BEGIN
---
SET LOCAL ROLE NONE
---
SELECT who()
---
COMMIT
---
SELECT who()
---
BEGIN
---
SET LOCAL SESSION AUTHORIZATION DEFAULT
---
SELECT who()
---
COMMIT
---
SELECT who()
---
SET LOCAL role TO DEFAULT
---
SELECT who()
---
SET SESSION AUTHORIZATION local_member
---
SET ROLE local_guest
---
BEGIN
---
SAVEPOINT s
---
SET LOCAL SESSION AUTHORIZATION DEFAULT
---
SELECT who()
---
ROLLBACK TO s
---
SELECT who()
---
SET LOCAL SESSION AUTHORIZATION DEFAULT
---
COMMIT
---
SELECT who()
---
BEGIN
---
SAVEPOINT s
---
SELECT set_config('session_authorization', NULL, true) IS NULL
---
SELECT who()
---
ROLLBACK TO s
---
SELECT who()
---
SELECT set_config('session_authorization', NULL, true) IS NULL
---
COMMIT
---
SELECT who()
---
RESET SESSION AUTHORIZATION
---
BEGIN
---
SET LOCAL SESSION AUTHORIZATION local_member
---
RESET ROLE
---
COMMIT
---
SELECT who()
---
CREATE FUNCTION as_guest(command text) RETURNS text LANGUAGE plpgsql SET role = local_guest AS $$ BEGIN EXECUTE command; RETURN who(); END $$
---
CREATE FUNCTION as_owner() RETURNS text LANGUAGE sql SECURITY DEFINER AS $$ SELECT set_config('role', NULL, true) $$
---
SET ROLE local_member
---
SELECT as_guest('SET LOCAL role TO DEFAULT'), who()
---
SELECT who()
---
SELECT as_owner()
---
SELECT set_config('session_replication_role', NULL, true)
---
RESET log_statement
---
RESET ROLE
---
CREATE TABLE note (tenant text, body text)
---
INSERT INTO note VALUES ('a', 'private'), ('', 'shared')
---
ALTER TABLE note ENABLE ROW LEVEL SECURITY
---
CREATE POLICY own ON note USING (tenant = current_setting('app.tenant'))
---
GRANT SELECT ON note TO local_guest
---
SET ROLE local_guest
---
SET app.tenant = 'a'
---
PREPARE notes AS SELECT body FROM note ORDER BY 1
---
BEGIN
---
EXECUTE notes
---
SET LOCAL app.tenant TO DEFAULT
---
EXECUTE notes
---
SET LOCAL role TO DEFAULT
---
EXECUTE notes
---
COMMIT
---
EXECUTE notes
---
RESET ROLE
---
DROP TABLE note
---
DROP FUNCTION as_guest
---
DROP ROLE local_guest, local_member
