UPDATE trail SET way = way || 'e';
