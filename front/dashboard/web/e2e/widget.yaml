apiVersion: example.com/v1
kind: Widget
metadata: { name: gear }
spec: { colour: teal }
status: { conditions: [null, 7] }
