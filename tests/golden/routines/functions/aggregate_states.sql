CREATE AGGREGATE mean(float8) (sfunc = float8_accum, stype = float8[], finalfunc = float8_avg, initcond = '{0,0,0}')
---
CREATE AGGREGATE spread(float4) (sfunc = float4_accum, stype = float8[], finalfunc = float8_stddev_samp, initcond = '{0,0,0}')
---
CREATE AGGREGATE mean(int) (sfunc = int4_avg_accum, stype = int8[], finalfunc = int8_avg, initcond = '{0,0}')
---
CREATE AGGREGATE total(int2) (sfunc = int2_sum, stype = int8)
---
CREATE AGGREGATE filled("any") (sfunc = int8inc_any, stype = int8, initcond = '0')
---
CREATE AGGREGATE slope(float8, float8) (sfunc = float8_regr_accum, stype = float8[], finalfunc = float8_regr_slope, initcond = '{0,0,0,0,0,0}')
---
SELECT k, mean(v::float8), spread(v::float4), mean(v), total(v::int2), filled(v::text), slope(v * v, v) FROM (VALUES (1, 1), (1, 2), (1, 7), (1, NULL), (2, 5), (3, NULL)) t(k, v) GROUP BY k ORDER BY k
---
SELECT float8_var_pop(s), float8_var_samp(s), float8_stddev_pop(s), float8_combine(s, '{2,9,0.5}'), float8_combine('{0,0,0}', s) FROM (VALUES ('{3,10,20.5}'::float8[]), ('{1,4,0}'), ('{0,0,0}')) t(s)
---
SELECT float8_corr(s), float8_covar_samp(s), float8_regr_intercept(s), float8_regr_r2(s), float8_regr_combine(s, '{2,3,0.5,9,4.5,1.5}') FROM (VALUES ('{3,6,2,14,32,8}'::float8[]), ('{0,0,0,0,0,0}')) t(s)
---
SELECT int4_avg_accum_inv('{2,7}', 3), int2int4_sum('{0,0}'), int2int4_sum('{1,5}'), int4_sum(NULL, NULL), int4_sum(NULL, 1)
---
SELECT float8_combine('{1,1e308,0}', '{1,1e308,0}')
---
SELECT int8inc_any(9223372036854775807, 1)
