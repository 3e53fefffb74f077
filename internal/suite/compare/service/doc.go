// Package service runs an ordinary service, which a seed draws, and reports how it fared.
//
// It is the measuring half of internal/suite/compare, and is compiled against releases as well as the
// tree. It may therefore use only the public API of the oldest release that is compared, the simulated
// disks, links, store and past of internal/testkit, and the stop of internal/command/daemon. It is a test because only a
// test can run in virtual time.
package service
