CREATE TABLE reader (name citext);
ALTER EXTENSION shelf DROP VIEW titles;
DO $$ BEGIN RAISE WARNING 'titles is yours now'; END $$;
