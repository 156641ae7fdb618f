CREATE FUNCTION none_found() RETURNS bool LANGUAGE plpgsql AS $$
DECLARE n int;
BEGIN
  PERFORM 1;
  BEGIN SELECT 1 INTO STRICT n WHERE false; EXCEPTION WHEN no_data_found THEN NULL; END;
  RETURN found;
END $$
---
CREATE FUNCTION many_found() RETURNS bool LANGUAGE plpgsql AS $$
DECLARE n int;
BEGIN
  PERFORM 1 WHERE false;
  BEGIN SELECT generate_series(1, 2) INTO STRICT n; EXCEPTION WHEN too_many_rows THEN NULL; END;
  RETURN found;
END $$
---
CREATE FUNCTION into_found() RETURNS bool LANGUAGE plpgsql AS $$
BEGIN
  SELECT false INTO found;
  RETURN found;
END $$
---
SELECT none_found(), many_found(), into_found()
---
CREATE FUNCTION after_utilities() RETURNS bool[] LANGUAGE plpgsql AS $$
DECLARE seen bool[]; t text;
BEGIN
  PERFORM 1;
  SET LOCAL work_mem = '5MB';
  seen := seen || found;
  CREATE TEMP TABLE made_in_passing (a int) ON COMMIT DROP;
  seen := seen || found;
  DELETE FROM made_in_passing;
  SHOW work_mem INTO t;
  RETURN seen || found;
END $$
---
SELECT after_utilities()
