UPDATE trail SET way = way || 'a';
