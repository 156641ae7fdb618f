CREATE EXTENSION fuzzystrmatch
---
SELECT metaphone('', 0), metaphone('', 300), metaphone('1', 1), metaphone('axe', 2), metaphone('Thompson', 3), metaphone(NULL, 1), dmetaphone(NULL), dmetaphone_alt(NULL)
---
SELECT metaphone('a', 0)
---
SELECT metaphone('a', -1)
---
SELECT metaphone('a', 256)
---
SELECT metaphone(repeat('a', 256), 300)
---
SELECT metaphone(repeat('ä', 128), 1)
---
SELECT length(metaphone(repeat('ax', 127) || 'b', 255)), dmetaphone(repeat('a', 9000) || 'gnk'), dmetaphone_alt(E'bu\nz\n'), dmetaphone(E'beaux\n')
---
SELECT w, metaphone(w, 255), dmetaphone(w), dmetaphone_alt(w) FROM unnest(ARRAY['', ' 1-x', ' CAESAR', ' GIER', ' JB', ' JJ', ' JL', ' JM', ' JOSE', ' JS', ' JT', ' JZ', ' SUGAR', ' WICZ', ' WITZ', ' XX', ' achg', 'AACHU', 'ACCHU', 'ALLE', 'AMGN''', 'AUX', 'AWH', 'Abba', 'Absio', 'Accelo', 'Acchi', 'Accidental', 'Ace', 'Acquis', 'Adachi', 'Addigy', 'Adtr', 'Aeda', 'Aeglis', 'Aetia', 'Age', 'Agha', 'Agnes', 'Agnik']) w
---
SELECT w, metaphone(w, 255), dmetaphone(w), dmetaphone_alt(w) FROM unnest(ARRAY['Aha', 'Aho', 'Aiology', 'Ais', 'Ajah', 'Akkio', 'Alch', 'Algg', 'Algierex', 'Allen', 'Alleo', 'Ally', 'Aloha', 'Anchor', 'Anna', 'Antdigital', 'Apexx', 'Appknox', 'Aptio', 'Aquachain', 'Arcaea', 'Arcgis', 'Archae', 'Architect', 'Ascend', 'Ascii', 'Asia', 'Auxilary', 'Ayncio', 'BACHER', 'BAGH', 'BOUGH', 'BWRR', 'Baljyot', 'Bash', 'Bi', 'Bosch', 'Breakthrough', 'Brightness', 'Buck']) w
---
SELECT w, metaphone(w, 255), dmetaphone(w), dmetaphone_alt(w) FROM unnest(ARRAY['Burr', 'BäGH', 'BçUGH', 'C C', 'C G', 'C Q', 'CCE', 'CCHGNEY', 'CCHU', 'CHARIS', 'CHF', 'CHH', 'CHIA', 'CHL', 'CHM', 'CHORE', 'CHS', 'CHT', 'CHV', 'CHW', 'CHYM', 'CZ', 'Cache', 'Caesar', 'Caught', 'Characters', 'Chemkin', 'Chord', 'Chroma', 'Ci', 'Cian', 'Comms', 'Couchbase', 'Cyber', 'DEGHY', 'DGG', 'DGGH', 'DGI', 'DGUGH', 'DGY']) w
---
SELECT w, metaphone(w, 255), dmetaphone(w), dmetaphone_alt(w) FROM unnest(ARRAY['Daisy', 'Ddi', 'De', 'Deutscher', 'Diff', 'Dijkstra', 'Do', 'Douyu', 'Dypnsapi', 'EGN', 'EGY', 'EWSKI', 'Each', 'Eb', 'Eight', 'Ejabberd', 'Energy', 'Excel', 'Eyes', 'Fathom', 'Fitzpatrick', 'Fuzzing', 'GEB', 'GEI', 'GEL', 'GEUGH', 'GEY', 'GGHI', 'GHI', 'GIE', 'GILACCH', 'GLIK', 'Gephi', 'Gestion', 'Get', 'Gi', 'Gibus', 'Ginsburg', 'Gmb', 'Gnews']) w
---
SELECT w, metaphone(w, 255), dmetaphone(w), dmetaphone_alt(w) FROM unnest(ARRAY['Grasshopper', 'Grilla', 'GäH', 'HGUGH', 'HHA', 'HOGHG', 'HSCUGH', 'Hager', 'Hedge', 'Heijn', 'High', 'Http', 'Hue', 'Hygiene', 'IACHC', 'IJA', 'ILLO', 'IW', 'Ignores', 'In', 'Integer', 'Islam', 'JJ', 'JOSE', 'Josephson', 'KGNN', 'KJ ', 'KJJ', 'KSIA', 'KSIO', 'KZZ', 'Knife', 'LGUGH', 'Lagging', 'Law', 'Loggint', 'Longhi', 'MACHER', 'MAIER', 'MCCEYO']) w
---
SELECT w, metaphone(w, 255), dmetaphone(w), dmetaphone_alt(w) FROM unnest(ARRAY['MCCH', 'MCCIA', 'MCCIE', 'MCH', 'MEIER', 'Mapbox', 'Midnight', 'Mojang', 'Muhammad', 'New', 'Nigeria', 'Numba', 'Numbers', 'OACHY', 'OCH', 'OGN', 'OIS', 'OMCCI', 'ORCHID', 'OUX', 'OWSKY', 'Obj', 'Of', 'Orchestra', 'PN', 'PS', 'Papouch', 'Patchright', 'Phi', 'Pizza', 'Polyhedron', 'QQ', 'RAUGH', 'Ranger', 'Reachy', 'Rehom', 'Rejoining', 'Ru', 'SAN J', 'SCHA']) w
---
SELECT w, metaphone(w, 255), dmetaphone(w), dmetaphone_alt(w) FROM unnest(ARRAY['SCHCH', 'SCHE', 'SCHEN', 'SCHGEI', 'SCHGI', 'SCHHTH', 'SCHI', 'SCHOGY', 'SCHTTH', 'SCHU', 'SCHUY', 'SCHW', 'SCHY', 'SCWICZ', 'SCY', 'SHEIM', 'SHOEK', 'SHOLM', 'SHOLZ', 'SJ ', 'Scheduling', 'Schema', 'School', 'Sign', 'Signed', 'Sihot', 'Slip', 'Sms', 'Snow', 'Successfully', 'Sugar', 'Swarm', 'Syslog', 'Szkolenie', 'TOUGH', 'Tech', 'Technical', 'Thingy', 'Tthe', 'Two']) w
---
SELECT w, metaphone(w, 255), dmetaphone(w), dmetaphone_alt(w) FROM unnest(ARRAY['UCCEE', 'UGN', 'UJA', 'UW', 'Un', 'VON AGGI', 'VV', 'WICZ', 'WITZ', 'WRR', 'WWA', 'WY', 'Wannier', 'Was', 'Wasm', 'Web', 'Why', 'Wi', 'Wok', 'Wuji', 'Xer', 'YGN', 'YJA', 'YW', 'YYA', 'Ya', 'Yigit', 'Your', 'ZHYGH', 'ZZO', 'Zillow', 'Zzz', 'aijack', 'façade', 'schoggi', 'straße', 'tham', 'yachä', 'Ärger', 'Ñandú']) w
---
SELECT w, metaphone(w, 255), dmetaphone(w), dmetaphone_alt(w) FROM unnest(ARRAY['ıf', 'ǃ', 'ǃa', 'я', 'ѐa', '日本語']) w
---
CREATE FUNCTION pg_search_dmetaphone(text) RETURNS text LANGUAGE SQL IMMUTABLE STRICT AS $$ SELECT array_to_string(ARRAY(SELECT dmetaphone(unnest(regexp_split_to_array($1, E'\\s+')))), ' ') $$
---
CREATE TABLE person (name text, sound text GENERATED ALWAYS AS (metaphone(name, 8)) STORED)
---
CREATE INDEX ON person (dmetaphone_alt(name))
---
CREATE INDEX ON person USING gin (to_tsvector('simple', pg_search_dmetaphone(name)))
---
INSERT INTO person VALUES ('Geoff Smith'), ('Jeff Smyth'), ('Schmidt'), ('Catherine'), (NULL)
---
SELECT name, sound FROM person WHERE to_tsvector('simple', pg_search_dmetaphone(name)) @@ to_tsquery('simple', ''' ' || pg_search_dmetaphone('Jef') || ' ''') ORDER BY 1
---
SELECT name FROM person WHERE dmetaphone_alt(name) = dmetaphone_alt('Kathryn')
---
DROP EXTENSION fuzzystrmatch
---
DROP EXTENSION fuzzystrmatch CASCADE
---
SELECT dmetaphone('a'::text)
