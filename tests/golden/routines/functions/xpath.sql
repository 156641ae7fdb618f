CREATE TABLE shop AS SELECT '<!--first--><shop xml:lang="en-GB" open="yes"><shelf n="1"><book id="a" price="10.5"><title>Old  Tales </title><by>Ann</by><by>Bo</by></book><book id="b" price="7"><title xml:lang="de">Bär &amp; Co</title><by>Bo</by></book></shelf>between<shelf n="2"><book id="c" price="x"><title><![CDATA[<New>]]></title></book><?sale now?><empty/></shelf></shop>'::xml AS doc
---
SELECT p, xpath(p, doc), xpath_exists(p, doc) FROM shop, unnest(ARRAY['/', '.', '..', 'shop/@*', '/shop/shelf[2]', '//book/@id', '//by[1]', '(//by)[1]', '(//by)[last()]', '//by[last()]', '//by[0]', '//by[1.5]', '//book[by = "Bo"][2]/@id', '//book[2][by = "Ann"]', '//book[@price > 8]/title/text()', '//book[not(by)]/title/node()', '//book[count(by) = 2]/@id', '//by/../@id', '//title | //by', '//@n | //@id', '//comment()', '//processing-instruction()', '//processing-instruction("other")', '//text()', '/shop/node()[2]', '//*[not(node())]', ' / shop / shelf [ @n = 2 ] / * [ 2 ] ', '//book[position() mod 2 = 0]/@id', '//shelf//title', '(//shelf)[1]//by', '//nothing', '//@xml:lang', '//@xml:*', '//title[lang("en")]', '//title[lang("DE")]', '//*[lang("e")]', '//div', '//and | //or']) p
---
SELECT a, s, xpath(format('%s/%s::node()', s, a), doc) FROM shop, unnest(ARRAY['child', 'descendant', 'descendant-or-self', 'self', 'attribute', 'following', 'following-sibling', 'preceding-sibling']) a, unnest(ARRAY['//book[@id = "c"]', '//book[@id = "c"]/@price', '//by[. = "Ann"]', '/shop/text()']) s
---
SELECT a, s, xpath(format('count(%s/%s::node())', s, a), doc), xpath(format('name(%s/%s::*[1])', s, a), doc), xpath(format('name(%s/%s::*[last()])', s, a), doc) FROM shop, unnest(ARRAY['parent', 'ancestor', 'ancestor-or-self', 'preceding', 'preceding-sibling', 'following']) a, unnest(ARRAY['//empty', '//book[@id = "b"]/@price', '//by', '/shop']) s
---
SELECT p, xpath(p, doc) FROM shop, unnest(ARRAY['string()', 'string(//title)', 'normalize-space(//title)', 'string-length(//book[2]/title)', 'concat(//by, "-", 1, true())', 'starts-with(//title, "Old")', 'contains(//title, "")', 'substring-before("a/b/c", "/")', 'substring-after("a/b/c", "/")', 'substring-after("a", "")', 'substring-before("a", "x")', 'substring("12345", 2)', 'substring("12345", 1.5, 2.6)', 'substring("12345", 0, 3)', 'substring("12345", 0 div 0, 3)', 'substring("12345", 1, 0 div 0)', 'substring("12345", -42, 1 div 0)', 'substring("12345", -1 div 0, 1 div 0)', 'substring("12345", -1 div 0)', 'substring("12345", 1 div 0)', 'translate("--aab--", "aba-", "AB")', 'sum(//shelf[1]//@price)', 'sum(//@price)', 'sum(//no)', 'floor(-1.5)', 'ceiling(-0.5)', 'round(2.5)', 'round(-2.5)', 'round(-0.2)', 'round(0 div 0)', 'boolean("0")', 'boolean(0 div 0)', 'boolean(//no)', 'number(true())', 'number()', 'name(//@xml:lang)', 'local-name(//@xml:lang)', 'namespace-uri(//@xml:lang)', 'name(//processing-instruction())', 'name(//no)', 'name()', '"<&>"']) p
---
SELECT p, xpath(p, '<a/>'), xpath(format('string(%s)', p), '<a/>') FROM unnest(ARRAY['1 div 0', '0 div 0', '-1 div 0', '1 div -0', '1 div 3', '100000 div 3', '12345678901', '2147483647', '0.000001', '0.000125', '1e3', '1.5e', '.5', '5.', '-0', '--1', '- - -"2"', '5 mod -2', '-5 mod 2', '5 mod 0', '1 div 0 mod 2', '1 + 2 * 3 - 4 div 8', '3 - 2 - 1', '2*3', '1 and2', '123456789.125', 'number(" 1e2 ")', 'number("+1")', 'number(".")', 'number("1 2")', 'number("-.5")', '3 > 2 > 1', '1 = 1 = 1', '0 or "" or a', 'true() or nothing()', 'false() and nothing()']) p
---
SELECT l, r, (SELECT string_agg(left(xpath(l || o || r, '<a><b>1</b><b>2</b><c>2</c><c>x</c><d>x</d></a>')::text, 2), '') FROM unnest(ARRAY['=', '!=', '<', '<=', '>', '>=']) o) FROM unnest(ARRAY['//b', '//c', '//d', '//no', '2', '"2.0"', 'true()', '(0 div 0)']) l, unnest(ARRAY['//b', '//d', '//no', '1', '"2"', 'false()', 'true()', '(0 div 0)']) r
---
SELECT xpath('//*', '<a xmlns:p="u:p" xmlns:q="u:q" xmlns="u:d"><b k="1" q:x="1" xml:lang="en" xmlns:z="u:z"><p:c/><d xmlns=""/></b></a>')
---
SELECT p, xpath(p, '<a xmlns="u:d" xmlns:p="u:p"><b k="1" p:k="2"/><p:b xmlns:p="u:other"/><p:b/></a>', '{{d,u:d},{x,u:p}}') FROM unnest(ARRAY['/a', '/d:a/d:b', '//x:b', '//x:*', '//@k', '//@x:k', '//@d:k', 'count(//*[local-name() = "b"])', 'count(/*/namespace::*)', 'string(/*/*[2]/namespace::p)', 'name(/*/namespace::p/..)']) p
---
SELECT xpath('/a/node()', '<a>x<![CDATA[<y>]]]]><![CDATA[>z]]>w<!--c--><?p  q?><?r?><b></b><![CDATA[]]></a>')
---
SELECT xpath('/a', d), xpath('/a/text()', d), xpath('/a/@z', d) FROM (SELECT '<?xml version="1.0" encoding="ISO-8859-1" standalone="yes"?><a z="é&quot;&#10;&gt;">é&#13;"</a>'::xml) s(d)
---
SELECT xpath('id("k j no")/@n', d), xpath('//@d', d), xpath('string(/a)', d), xpath('//comment()', d) FROM (SELECT '<!DOCTYPE a [<!ENTITY e "v"><!ATTLIST b d CDATA "x" i ID #IMPLIED>]><a><b i="j" n="1"/>&e;<b i="k" n="2"/></a>'::xml) s(d)
---
SELECT xpath('string(/a)', '<!DOCTYPE a [<!ENTITY e SYSTEM "no-such-file">]><a>[&e;]</a>')
---
SELECT xpath(NULL, '<a/>'), xpath('a', NULL), xpath('a', '<a/>', NULL), xpath('a', '<a/>', '{}'), xmlexists('a' PASSING BY REF '<a/>'), xmlexists('false()' PASSING '<a/>'), xmlexists('b' PASSING '<a/>')
---
SELECT xpath('a', '<a/>', '{a,b}')
---
SELECT xpath('a', '<a/>', '{{a,NULL}}')
---
SELECT xpath('', '<a/>')
---
SELECT xpath('a', '')
---
SELECT xpath('a', '<a/><b/>')
---
SELECT xpath('a', '<p:a/>')
---
SELECT xpath('a', '<a xmlns:p="a b"/>')
---
SELECT xpath('a', '<a xmlns:p=""/>')
---
CREATE TABLE orders (id int PRIMARY KEY, doc xml CHECK (xmlexists('/order/@no' PASSING doc)), who text GENERATED ALWAYS AS ((xpath('/order/who/text()', doc))[1]::text) STORED)
---
CREATE UNIQUE INDEX orders_no ON orders (((xpath('/order/@no', doc))[1]::text))
---
INSERT INTO orders VALUES (1, '<order no="7"><who>Ann</who><line n="2">pen</line><line>ink</line></order>'), (2, '<order no="8"/>'), (3, NULL) RETURNING who
---
INSERT INTO orders VALUES (4, '<order/>')
---
INSERT INTO orders VALUES (4, '<order no="7"/>')
---
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 'orders_doc_check'
---
SELECT id, l.* FROM orders LEFT JOIN XMLTABLE('//line' PASSING doc COLUMNS place FOR ORDINALITY, what text PATH '.', n int PATH '@n' DEFAULT id * 100, no bigint PATH '../@no' NOT NULL) l ON true ORDER BY 1, 2
---
SELECT id, (SELECT count(*) FROM XMLTABLE('//line' PASSING doc COLUMNS what text PATH '.') WHERE what > 'j') FROM orders ORDER BY 1
---
SELECT x.* FROM shop, XMLTABLE('//book' PASSING doc COLUMNS title varchar(20), authors xml PATH 'by', raw xml PATH 'title/text()', many bool PATH 'count(by) > 1', as_number int PATH 'count(by) > 1', as_text text PATH 'count(by) > 1', third text PATH '1 div 3', sign xml PATH '"<"', nothing xml) x
---
SELECT x.* FROM shop, XMLTABLE('//@id | /shop/text()' PASSING doc COLUMNS own text PATH '.', above name PATH 'name(..)') AS x(a)
---
SELECT xmltable FROM XMLTABLE(XMLNAMESPACES('u:d' AS d, 'u:' || 'p' AS "P"), '/d:a' PASSING '<a xmlns="u:d" xmlns:p="u:p" p:k="{1,2}" d="2020-02-03" t="int4" m="1.255"/>' COLUMNS k int[] PATH '@P:k', d date PATH '@d', t regtype PATH '@t', m numeric(4, 2) PATH '@m')
---
CREATE DOMAIN small AS int CHECK (VALUE < 5)
---
SELECT n, pg_typeof(n) FROM XMLTABLE('a' PASSING '<a>3</a>' COLUMNS n int PATH '.')
---
SELECT * FROM XMLTABLE('a' PASSING '<a>7</a>' COLUMNS n small PATH '.')
---
SELECT * FROM XMLTABLE('a' PASSING '<a>7</a>' COLUMNS n small DEFAULT 9)
---
SELECT * FROM XMLTABLE('a' PASSING '<a>7</a>' COLUMNS n int PATH '.' DEFAULT 1 / (random() * 0)::int)
---
SELECT * FROM XMLTABLE('a' PASSING '<a/>' COLUMNS n int PATH '.')
---
SELECT * FROM XMLTABLE('1' PASSING '<a/>' COLUMNS n int)
---
SELECT * FROM XMLTABLE('' PASSING '<a/>' COLUMNS n int)
---
SELECT * FROM XMLTABLE(NULL PASSING '<a/>' COLUMNS n int)
---
SELECT * FROM XMLTABLE('a[' PASSING '<a/>' COLUMNS n int)
---
SELECT * FROM XMLTABLE('a' PASSING '<a/>' COLUMNS n int PATH 'a[')
---
SELECT * FROM XMLTABLE('a' PASSING '<a/>' COLUMNS n int PATH '')
---
SELECT * FROM XMLTABLE('a' PASSING '<a/>' COLUMNS n int PATH NULL)
---
SELECT * FROM XMLTABLE('a' PASSING '<a/>' COLUMNS n int NOT NULL)
---
SELECT * FROM XMLTABLE('a' PASSING '<a><n/><n/></a>' COLUMNS n text)
---
SELECT * FROM XMLTABLE('a' PASSING '<a/>' COLUMNS n int, n int)
---
SELECT * FROM XMLTABLE('a' PASSING '<a/>' COLUMNS n FOR ORDINALITY, m FOR ORDINALITY)
---
SELECT * FROM XMLTABLE('a' PASSING '<a/>' COLUMNS n SETOF int)
---
SELECT * FROM XMLTABLE('a' PASSING '<a/>' COLUMNS n int DEFAULT true)
---
SELECT * FROM XMLTABLE('a' PASSING '<a/>' COLUMNS n varchar(2) DEFAULT 'abc')
---
SELECT * FROM XMLTABLE('a' PASSING '<a/>' COLUMNS n varchar(2) PATH '"abc"')
---
SELECT * FROM XMLTABLE('a' PASSING '<a/>'::text COLUMNS n int)
---
SELECT * FROM XMLTABLE('a' PASSING 'a' COLUMNS n int)
---
SELECT * FROM XMLTABLE(XMLNAMESPACES('a' AS a, 'b' AS a), 'a' PASSING '<a/>' COLUMNS n int)
---
SELECT * FROM XMLTABLE(XMLNAMESPACES(NULL AS a), 'a' PASSING '<a/>' COLUMNS n int)
---
SELECT * FROM XMLTABLE(XMLNAMESPACES(DEFAULT 'a'), 'a' PASSING '<a/>' COLUMNS n int)
---
SELECT xmlroot(d, VERSION NO VALUE), xmlroot(d, VERSION '1.1'), xmlroot(d, VERSION NULL, STANDALONE NO), xmlroot(d, VERSION '1.0', STANDALONE NO VALUE), xmlroot(d, VERSION NO VALUE, STANDALONE YES) FROM unnest(ARRAY['<a/>', '<?xml version="1.1" standalone="yes"?><a/>', NULL]::xml[]) d
---
CREATE VIEW lines AS SELECT xmlexists('//who' PASSING doc) AS named, xmlroot(doc, VERSION NO VALUE, STANDALONE YES) AS a, xmlroot('<a/>', VERSION '1.1') AS b, l.* FROM orders, XMLTABLE(XMLNAMESPACES('u:' AS "U"), ('//' || 'line') PASSING doc COLUMNS place FOR ORDINALITY, "What" varchar(5) PATH '.' DEFAULT 'x'::varchar(5) NOT NULL, n small PATH '@n', m bigint DEFAULT 1) l
---
SELECT pg_get_viewdef('lines'), pg_get_viewdef('lines', true)
---
ALTER TABLE orders RENAME doc TO paper
---
SELECT pg_get_viewdef('lines')
---
SELECT * FROM lines
---
ALTER TABLE orders DROP paper
---
DROP DOMAIN small
---
CREATE FUNCTION total(d xml, p text) RETURNS bigint LANGUAGE plpgsql AS $$ BEGIN RETURN (SELECT sum(n) FROM XMLTABLE(p PASSING d COLUMNS n int PATH '.')); END $$
---
SELECT total('<a><b>1</b><b>2</b><c>5</c></a>', p) FROM unnest(ARRAY['//b', '//c', '//d']) p
---
CREATE TABLE made (t text, d xml CHECK (d IS DOCUMENT), e xml DEFAULT xmlelement(NAME "a b", xmlattributes(1 AS "c d"), xmlforest(2 AS e), xmlpi(NAME f, 'g')), CHECK (xmlconcat(xmlparse(CONTENT t), xmlroot(d, VERSION '1.1', STANDALONE NO)) IS NOT DOCUMENT), CHECK (xmlserialize(DOCUMENT e AS text) <> ''))
---
INSERT INTO made VALUES ('x', '<a/>') RETURNING e
---
INSERT INTO made VALUES ('x', 'a')
---
INSERT INTO made VALUES ('', '<a/>')
---
INSERT INTO made VALUES ('x', '<a/>', 'b')
---
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'made'::regclass
---
CREATE VIEW bracketed AS SELECT xmlexists(('a'::text) PASSING (t::xml)) AS e, xmlexists((p || '') PASSING (t::xml)) AS f, xmlroot(t::xml, VERSION '1.1'::text) AS g, xmlroot(t::xml, VERSION v) AS h, xmlroot(t::xml, VERSION v || '0') AS i, x.* FROM (VALUES ('<a/>', 'a', '1.1')) s(t, p, v), XMLTABLE(XMLNAMESPACES((p COLLATE "C") AS n), ('a'::text) PASSING (t::xml) COLUMNS k bool DEFAULT (p IN ('a', 'b') AND v IS NOT NULL) NOT NULL, l text PATH ('name()' COLLATE "C")) x
---
SELECT * FROM bracketed
---
DO $$ BEGIN EXECUTE 'CREATE VIEW restored AS ' || pg_get_viewdef('bracketed'); END $$
---
SELECT * FROM restored
---
CREATE TABLE versioned (v text, d xml CHECK (xmlroot(d, VERSION v)::text LIKE '<?xml%' AND xmlexists(('/' || 'a') PASSING d)))
---
ALTER TABLE versioned RENAME v TO w
---
INSERT INTO versioned VALUES ('1.1', '<a/>')
---
INSERT INTO versioned VALUES ('1.0', '<a/>')
---
CREATE VIEW whole AS SELECT true = (d IS DOCUMENT) AS yes FROM versioned
---
SELECT * FROM whole
