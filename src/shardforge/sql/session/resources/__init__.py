"""Resources that a session owns across statements, and must release when it or its transaction ends.

advisory        advisory locks
large_objects   open large objects
temporary       temporary tables and other temporary objects
"""
