// This file keeps the folder out of the zip that "go get" downloads, to which each release would add
// a megabyte. The tests that read the folder therefore need a clone.
module github.com/stelelog/stele/internal/suite/release/testdata
