UPDATE trail SET way = way || 'd';
