SELECT t ~ '^.*\\Zone.*$', (repeat('-', 600) || t) ~ '\\Zone' FROM unnest(ARRAY['D:\Zone', 'D:\zone']) t
---
SELECT t ~ '^\w+$', t ~ '^[[:alpha:]]+$', repeat(t, 300) ~ '^\w+$', regexp_replace(t, '\W', '-', 'g'), initcap(t) FROM unnest(ARRAY['हिन्दी', 'किताब', 'ภาษาไทยดี', 'm²x', 'ⅷⓐ', '𝒳y']) t
---
SELECT c, c ~ '[[:upper:]]', c ~ '[[:lower:]]', c ~ '[[:punct:]]', c ~ '[[:graph:]]', c ~ '[[:print:]]', c ~ '\s' FROM unnest(ARRAY['ǅ', 'ª', '²', '€', U&'\0301', U&'\00A0', U&'\2003', U&'\0378', U&'\+01F600']) c
---
SELECT t, p, t ~* p, repeat('-', 600) || t ~* p, t ILIKE p FROM unnest(ARRAY['i', 'I', 'İ', 'ı', 'ſ', U&'\212A', 'ς', 'Σ']) t, unnest(ARRAY['i', 'I', 'İ', 'ı', 's', 'k', 'σ']) p WHERE t ~* p OR t ILIKE p ORDER BY 1, 2
---
SELECT 'Ж' ~* '[а-я]', 'Ж' ~* '[^а-я]', 'Ж' ~* '^[\wа-я]$', 'ж' ~ '[^\Wа-е]', 'д' ~ '[^\Wа-е]'
---
SELECT lower('İZMİR ΟΔΟΣ'), upper('ᾳ ß ŉ ǆ'), initcap('ǆak İZMİR'), lower(U&'\A7CB') = U&'\A7CB', upper('ɤ')
---
SELECT regexp_replace('bookkeeper', '(.)\1', '\1', 'g'), regexp_replace('ééaÉé', '(\w)\1', '[\1]', 'gi')
---
SELECT regexp_replace('It it is so so, sold', '\m(\w+)\s+\1\M', '\1', 'gi')
---
SELECT regexp_replace(repeat('née née nées ', 200), '\m(\w+)\s+\1\M', '\1', 'g') = repeat('née nées ', 200)
---
SELECT regexp_matches('Mississippi', '(\w)(.*?\1)', 'g')
---
SELECT regexp_match('abababx', '^(a.)\1+(.*)'), regexp_match('xyxy', '^((.)(.))\1$'), regexp_match('b', '(a)?\1*b')
---
SELECT regexp_match('aabbcd', '^(?:(.)\1)+'), regexp_match('say "a''b" ''c''', '(["''])(.*?)\1')
---
SELECT regexp_match('jörg@sub.example', '^([\w.]{1,64})@([\w-]+|[\w.]{1,255})$')
---
SELECT regexp_replace('ab;cd;;e', '(?<=^|;)(\w)', '<\1>', 'g'), regexp_matches('aaab', '(?<=a+)(a|ab)')
---
SELECT regexp_matches('one two three two', '\m(t.*?)\M(?=\s|$)', 'g')
---
SELECT length((regexp_match(repeat('é', 30000) || '-x', '(\w+?)(?:-(\w+))?$'))[2])
---
SELECT 'a' ~ '[\w-a]'
---
SELECT 'a' ~ '[a-\d]'
---
SELECT jsonb_path_query_array('["ab ab", "ab c", "किताब", "A\nb"]', ('$[*] ? (@ like_regex ' || p || ')')::jsonpath) FROM unnest(ARRAY['"(\\w+) \\1"', '"^[[:alpha:]]+$"', '"^b" flag "m"', '"a.b" flag "is"', '"a.b" flag "i"', '"B C" flag "qi"']) p
---
SELECT '$ ? (@ like_regex "[a")'::jsonpath
---
CREATE EXTENSION pg_trgm
---
CREATE TABLE towns (name text)
---
INSERT INTO towns VALUES ('İzmir'), ('Izmit'), ('Bursa')
---
CREATE INDEX ON towns USING gin (name gin_trgm_ops)
---
SELECT name FROM towns WHERE name ILIKE 'izmi%' ORDER BY name
---
SELECT name FROM towns WHERE name ILIKE 'İZMİ%' ORDER BY name
