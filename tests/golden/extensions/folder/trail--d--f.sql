UPDATE trail SET way = way || 'f';
