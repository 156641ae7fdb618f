SET search_path = post, public;
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'parcel'::regclass ORDER BY adnum;
SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE conname IN ('fitting', 'not_large', 'step_check') ORDER BY 1;
SELECT indexdef FROM pg_indexes WHERE indexname IN ('parcel_weight', 'stop_hours', 'letter_german', 'pickup_day') ORDER BY 1;
SELECT pg_get_partkeydef('bin'::regclass), pg_get_viewdef('light');
SELECT policyname, qual, with_check FROM pg_policies ORDER BY 1;
SELECT definition FROM pg_rules WHERE rulename = 'emptied';
SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE tgname = 'heavier';
