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
