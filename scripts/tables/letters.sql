-- Writes the table of `shardforge.letters` from a PostgreSQL 15 whose LC_CTYPE is C.UTF-8 of glibc 2.36 (Unicode 14):
--   psql -AtXq -v ON_ERROR_STOP=1 -f scripts/tables/letters.sql
-- Stored keys depend on this table. Another version of Unicode would need a way to rebuild them.
\pset fieldsep '\t'
CREATE TEMP VIEW codes AS SELECT code FROM generate_series(1, 1114111) code WHERE code NOT BETWEEN 55296 AND 57343;
\o src/shardforge/encoding/letters.tsv
SELECT name, (SELECT string_agg(to_hex(lower(run)) || '-' || to_hex(upper(run) - 1), ' ') FROM unnest(members) run)
FROM (
    SELECT name, range_agg(int4range(code, code + 1)) AS members
    FROM unnest('{alpha,graph,lower,print,punct,space,upper}'::text[]) name, codes
    WHERE chr(code) ~ ('[[:' || name || ':]]') GROUP BY name
) classes ORDER BY name;
SELECT 'to lower', string_agg(to_hex(code) || '-' || to_hex(ascii(lower(chr(code)))), ' ' ORDER BY code)
FROM codes WHERE lower(chr(code)) <> chr(code);
SELECT 'to upper', string_agg(to_hex(code) || '-' || to_hex(ascii(upper(chr(code)))), ' ' ORDER BY code)
FROM codes WHERE upper(chr(code)) <> chr(code);
\o
