-- The definitions as a dump gets them.
SET search_path = '';
SELECT viewname, definition FROM pg_views WHERE schemaname IN ('inn', 'Other Inn') ORDER BY 1;
SELECT matviewname, definition FROM pg_matviews ORDER BY 1;
SELECT policyname, qual, with_check FROM pg_policies ORDER BY 1;
SELECT definition FROM pg_rules WHERE schemaname = 'inn' ORDER BY rulename;
SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal ORDER BY 1;
SELECT proname, pg_get_function_sqlbody(oid) FROM pg_proc WHERE pronamespace = 'inn'::regnamespace ORDER BY 1;
SELECT indexdef FROM pg_indexes WHERE indexdef LIKE '%USING gist%' ORDER BY indexname;
