module stator.invalid/client

go 1.23
