UPDATE trail SET way = way || 'c';
