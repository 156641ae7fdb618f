"""The types json, jsonb and jsonpath."""
