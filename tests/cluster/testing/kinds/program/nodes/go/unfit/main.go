// Command unfit does what its argument names. None of it can run on virtual time.
package main

import (
	"net"
	"os"
	"os/signal"
	"time"
)

func main() {
	switch os.Args[1] {
	case "busy":
		for {
		}
	case "clock":
		for start := time.Now(); time.Since(start) < time.Hour; {
		}
	case "log":
		log, err := os.CreateTemp("", "log")
		if err != nil {
			panic(err)
		}
		for start := time.Now(); time.Since(start) < time.Second; {
		}
		os.Stdout.WriteString(log.Name())
	case "signal":
		stop := make(chan os.Signal, 1)
		signal.Notify(stop, os.Interrupt)
		<-stop
	case "socket":
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err == nil {
			_, err = listener.Accept()
		}
		panic(err)
	}
}
