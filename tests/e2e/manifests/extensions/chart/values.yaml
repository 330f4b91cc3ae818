# The webhook rejects larger gadgets.
maxSize: 10
# Adds version v2 of Gadget, and stores it.
v2: false
