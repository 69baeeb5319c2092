// Command release does the two steps of release.sh that need a library.
//
//	release licenses                     read lines "MODULE VERSION DIR", and print a table of their licenses, then the texts
//	release image DIR ARCH VERSION OUT   write an OCI image layout with the files muster, LICENSE and licenses.txt of DIR
package main

import (
	"log"
	"os"
)

func main() {
	log.SetFlags(0)
	var err error
	switch args := os.Args[1:]; {
	case len(args) == 1 && args[0] == "licenses":
		err = writeLicenses(os.Stdout, os.Stdin)
	case len(args) == 5 && args[0] == "image":
		err = writeImage(args[1], args[2], args[3], args[4])
	default:
		log.Fatal("usage: release licenses | release image DIR ARCH VERSION OUT")
	}
	if err != nil {
		log.Fatal("release: ", err)
	}
}
