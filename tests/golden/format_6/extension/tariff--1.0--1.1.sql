CREATE FUNCTION postage(wanted citext, weight grams) RETURNS int STABLE
    RETURN (SELECT cents * (1 + weight / 1000) FROM tariff_rate WHERE zone = wanted);
