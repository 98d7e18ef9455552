module stator.invalid/bridge

go 1.23

require stator.invalid/client v0.0.0

replace stator.invalid/client => ../../go
